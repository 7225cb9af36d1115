//! The bridge from JSON over HTTP to the gRPC services.
//!
//! A request is converted to gRPC and passes through the services' own middleware, so it is
//! authorized, admitted and audited exactly like the CLI's.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use bytes::Bytes;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use runyard_proto::JsonMethod;
use runyard_requests::auth::credentials::credentials;
use runyard_requests::auth::middleware::AuditedAsRpc;
use runyard_requests::grpc_status;
use runyard_requests::http_error::ApiError;
use runyard_requests::rpc_policy::{self, RPCS};
use runyard_support::error_chain;
use runyard_transport::ConnectInfo;
use runyard_transport::task::blocking;
use serde_json::{Map, Value};
use tokio::time::timeout;
use tonic::{Code, Status};
use tower::ServiceExt as _;

const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Limit on the encoded messages of one response, which is held in memory.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Time limit for receiving the request, and for the messages of a response stream.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// The optional header that makes a repeated write take effect once.
const IDEMPOTENCY_KEY: &str = "runyard-key";

/// The gRPC services, behind their auth middleware.
#[derive(Debug, Clone)]
pub(crate) struct RpcServices(pub(crate) Router);

pub(crate) async fn call(
    Extension(services): Extension<RpcServices>,
    Path(name): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let path = format!("/runyard.v1.{name}");
    let policy = rpc_policy::find_policy(RPCS, &path).filter(|policy| policy.allows_browser);
    let method = policy.and_then(|policy| JsonMethod::find(policy.path));
    let method = method.ok_or_else(|| {
        Status::permission_denied(format!(
            "the HTTP API does not serve the method {name:?}; use the CLI or gRPC"
        ))
    })?;

    let (parts, body) = request.into_parts();
    let message = read_request(&method, &parts.headers, body).await?;
    let Ok(response) = services.0.oneshot(grpc_request(&path, &parts, &message)?).await;
    let json = read_response(method, response).await.map_err(ApiError);
    let json = json.map(|json| ([(CONTENT_TYPE, "application/json")], json));
    Ok((Extension(AuditedAsRpc), json).into_response())
}

/// Reads a JSON body and returns it as the method's encoded request message.
async fn read_request(
    method: &JsonMethod,
    headers: &HeaderMap,
    body: Body,
) -> Result<Vec<u8>, Status> {
    // A form cannot send this type, which is a second defence against CSRF.
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|text| text.split(';').next()).unwrap_or_default();
    if !media_type.trim().eq_ignore_ascii_case("application/json") {
        return Err(Status::invalid_argument("send the header `Content-Type: application/json`"));
    }

    let (json, _) = collect(body, REQUEST_BYTES_MAX, "request").await?;
    let fields: Map<String, Value> = serde_json::from_slice(&json).map_err(|error| {
        Status::invalid_argument(format!("the request is not a JSON object: {error}"))
    })?;
    if method.is_streaming() && fields.get("follow") == Some(&Value::Bool(true)) {
        return Err(Status::invalid_argument(
            "`follow` is not supported here; use /api/v1/events/stream or /api/v1/logs",
        ));
    }

    method.encode_request(&json).map_err(|error| Status::invalid_argument(error_chain(&error)))
}

/// Builds the gRPC request. It carries only the caller's token, address and idempotency key.
fn grpc_request(path: &str, caller: &Parts, message: &[u8]) -> Result<Request, Status> {
    let mut token = HeaderValue::try_from(credentials(&caller.headers)?)
        .map_err(|_| Status::unauthenticated("the token contains invalid characters"))?;
    token.set_sensitive(true);

    let mut request =
        Request::post(path).header(CONTENT_TYPE, "application/grpc").header(AUTHORIZATION, token);
    if let Some(key) = caller.headers.get(IDEMPOTENCY_KEY) {
        request = request.header(IDEMPOTENCY_KEY, key);
    }
    if let Some(info) = caller.extensions.get::<ConnectInfo>() {
        request = request.extension(info.clone());
    }

    // A gRPC frame is a compression flag, the message's length, and the message.
    let frame = [&[0][..], &(message.len() as u32).to_be_bytes()[..], message].concat();
    request.body(Body::from(frame)).map_err(|error| grpc_status::internal(&error))
}

/// Converts a gRPC response to JSON, or to its error.
async fn read_response(method: JsonMethod, response: Response) -> Result<Vec<u8>, Status> {
    let (parts, body) = response.into_parts();
    let (frames, trailers) = collect(body, RESPONSE_BYTES_MAX, "response").await?;
    let status = Status::from_header_map(trailers.as_ref().unwrap_or(&parts.headers));
    let status = status.ok_or_else(|| Status::internal("the service sent no status"))?;
    if status.code() != Code::Ok {
        return Err(status);
    }

    // Encoding thousands of tasks or metric points would stall an async thread.
    blocking(move || to_json(&method, &frames))
        .await
        .map_err(grpc_status::task_failed("encode the response as JSON"))?
}

fn to_json(method: &JsonMethod, mut frames: &[u8]) -> Result<Vec<u8>, Status> {
    let (open, close) = if method.is_streaming() { ("{\"items\":[", "]}") } else { ("", "") };
    let mut json = Vec::from(open);
    while let Some((&[_compressed, length @ ..], rest)) = frames.split_first_chunk::<5>() {
        let (message, rest) = rest
            .split_at_checked(u32::from_be_bytes(length) as usize)
            .ok_or_else(|| Status::internal("the service sent a truncated message"))?;
        if json.len() > open.len() {
            json.push(b',');
        }
        method.write_response(message, &mut json).map_err(|error| grpc_status::internal(&error))?;
        frames = rest;
    }

    json.extend_from_slice(close.as_bytes());
    Ok(json)
}

/// Reads a whole body, and returns its data and trailers.
async fn collect(
    body: Body,
    bytes_max: usize,
    body_name: &str,
) -> Result<(Bytes, Option<HeaderMap>), Status> {
    match timeout(BODY_TIMEOUT, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(collected)) => {
            let trailers = collected.trailers().cloned();
            Ok((collected.to_bytes(), trailers))
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Status::out_of_range(format!(
            "the {body_name} exceeds the limit of {} KiB; ask for less at a time",
            bytes_max >> 10
        ))),
        Ok(Err(error)) => {
            Err(Status::cancelled(format!("failed to read the {body_name}: {error}")))
        }
        Err(_) => Err(Status::deadline_exceeded(format!(
            "timed out after {BODY_TIMEOUT:?} waiting for the end of the {body_name}"
        ))),
    }
}
