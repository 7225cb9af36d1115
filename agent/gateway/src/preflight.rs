//! Answers the CORS preflights of a deployment with API keys. Browsers send them without a key.
//!
//! A replica decides, but it sees only the path and the CORS headers, and the client gets only its
//! status and CORS headers. A server that treats all methods alike therefore reveals nothing.
//! A preflight takes no slot, so it neither counts as traffic nor starts a replica.

use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName};
use http::request::Parts;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Empty;

use crate::body::{ResponseBody, full_body};
use crate::deployment::Deployment;
use crate::dial::Dialer;
use crate::upstream;

const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn is_preflight(request: &Parts) -> bool {
    request.method == Method::OPTIONS
        && request.uri.path().starts_with('/')
        && request.headers.contains_key(header::ORIGIN)
        && request.headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

pub(crate) async fn answer(deployment: &Deployment, request: &Parts) -> Response<ResponseBody> {
    let answer = tokio::time::timeout(TIMEOUT, ask_replica(deployment, request)).await;
    answer.ok().flatten().map_or_else(|| allow_request(request), empty_response)
}

/// Answers a preflight that no replica can.
pub(crate) fn allow_request(request: &Parts) -> Response<ResponseBody> {
    empty_response((StatusCode::NO_CONTENT, allow(&request.headers)))
}

fn empty_response(head: (StatusCode, HeaderMap)) -> Response<ResponseBody> {
    let mut response = Response::new(full_body(""));
    (*response.status_mut(), *response.headers_mut()) = head;
    response
}

async fn ask_replica(deployment: &Deployment, request: &Parts) -> Option<(StatusCode, HeaderMap)> {
    let _permit = deployment.preflight_permits.try_acquire().ok()?;
    let dialer = ready_replica(deployment)?;
    let uri = format!("http://{}{}", dialer.address, request.uri.path());
    let mut question = Request::options(uri).body(Empty::<Bytes>::new()).ok()?;
    *question.headers_mut() = cors_headers(&request.headers, &[header::HOST, header::ORIGIN]);

    let client = upstream::hyper_client(dialer, /* is_http2 */ false);
    let response = client.request(question).await.ok()?;
    Some((response.status(), cors_headers(response.headers(), &[header::VARY])))
}

fn ready_replica(deployment: &Deployment) -> Option<Dialer> {
    let split = deployment.traffic_split();
    let slots = split.draw(&deployment.gateway_context.rng, /* user */ None)?.slots();
    let ready = slots.replicas().iter().filter(|replica| replica.is_ready());
    let least_loaded = ready.min_by_key(|replica| replica.requests_in_flight())?;
    Some(least_loaded.dialer.clone())
}

fn cors_headers(headers: &HeaderMap, others: &[HeaderName]) -> HeaderMap {
    headers
        .iter()
        .filter(|(name, _)| name.as_str().starts_with("access-control-") || others.contains(name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Returns the headers that let a browser send its request, without cookies. The page
/// can read the response only if the server allows its origin.
fn allow(request: &HeaderMap) -> HeaderMap {
    let pairs = [
        (header::ORIGIN, header::ACCESS_CONTROL_ALLOW_ORIGIN),
        (header::ACCESS_CONTROL_REQUEST_METHOD, header::ACCESS_CONTROL_ALLOW_METHODS),
        (header::ACCESS_CONTROL_REQUEST_HEADERS, header::ACCESS_CONTROL_ALLOW_HEADERS),
    ];
    pairs
        .into_iter()
        .filter_map(|(asked, allowed)| Some((allowed, request.get(asked)?.clone())))
        .collect()
}
