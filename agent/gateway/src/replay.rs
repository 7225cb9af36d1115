//! Sends a captured request to two revisions, so that the coordinator can compare their answers.
//!
//! Like a warm-up request, it takes no slot and is not counted, watched or captured.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, Uri, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use runyard_capture::record::SkipReason;
use runyard_support::error_chain;
use runyard_types::{DeploymentName, ProjectName};

use crate::deployment::Deployment;
use crate::headers;
use crate::replica::ReplicaState;
use crate::revision::Revision;
use crate::route::to_ms;
use crate::upstream::{self, Upstream};
use crate::watch::BodyReader;

/// The largest answer that is returned. Two of them fit into one message to the coordinator.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// A captured request, and the revisions that get it.
#[derive(Debug, Clone)]
pub struct ReplayRequest {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revisions: [u32; 2],
    pub request_id: String,
    pub method: String,
    /// The path as a replica sees it.
    pub path: String,
    /// JSON text.
    pub body: Bytes,
}

/// A revision's answer to a replayed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayAnswer {
    /// 0 if there was no complete response.
    pub status: u16,
    /// How the request has failed, such as `status 500`.
    pub failure: Option<String>,
    /// A streamed completion is assembled. `None` if it is too large.
    pub body: Option<Bytes>,
}

/// A revision could not be asked, which says nothing about its answer.
#[derive(Debug, thiserror::Error)]
#[error("revision {0} has no reachable replica")]
pub struct RevisionUnavailable(pub(crate) u32);

/// Sends the request to a ready replica of each revision, and to neither unless both have one.
pub(crate) async fn replay(
    deployment: &Deployment,
    upstream: &Upstream,
    request: &ReplayRequest,
) -> Result<[ReplayAnswer; 2], RevisionUnavailable> {
    let [first, second] = request.revisions.map(|number| {
        ReplayTarget::choose(deployment, upstream, number).ok_or(RevisionUnavailable(number))
    });
    let (first, second) = (first?, second?);

    let (first, second) = tokio::join!(first.send(request), second.send(request));
    Ok([first?, second?])
}

/// The replica that gets a request.
struct ReplayTarget<'a> {
    deployment: &'a Deployment,
    revision: Arc<Revision>,
    replica: Arc<ReplicaState>,
    /// For the whole response.
    timeout: Duration,
}

impl<'a> ReplayTarget<'a> {
    fn choose(deployment: &'a Deployment, upstream: &Upstream, number: u32) -> Option<Self> {
        let revision = Arc::clone(&deployment.lock().revisions.get(&number)?.revision);
        let mut replicas = revision.slots().replicas().to_vec();
        replicas.retain(|replica| replica.is_ready() && !replica.is_draining());

        let index = deployment.gateway_context.rng.below(replicas.len() as u32);
        let replica = replicas.into_iter().nth(index as usize)?;
        Some(Self { deployment, timeout: upstream.timeout(&revision), revision, replica })
    }

    async fn send(&self, request: &ReplayRequest) -> Result<ReplayAnswer, RevisionUnavailable> {
        let timed_out = || ReplayAnswer::failed(format!("timed out after {}", to_ms(self.timeout)));
        let answer = tokio::time::timeout(self.timeout, self.exchange(request)).await;
        answer.unwrap_or_else(|_| Ok(timed_out()))
    }

    async fn exchange(&self, request: &ReplayRequest) -> Result<ReplayAnswer, RevisionUnavailable> {
        let message = match build_request(request, &self.replica.spec.address) {
            Ok(message) => message,
            Err(error) => return Ok(ReplayAnswer::failed(format!("invalid request: {error}"))),
        };

        // A new connection cannot have been closed while it was idle, and does not stay open at a
        // single-threaded server.
        let is_http2 = false;
        let client = upstream::hyper_client(self.replica.dialer.clone(), is_http2);
        match client.request(message).await {
            Ok(response) => Ok(read_answer(response)
                .await
                .unwrap_or_else(|error| ReplayAnswer::failed(error_chain(&error)))),
            Err(error) if error.is_connect() => {
                if self.replica.mark_unreachable() {
                    self.deployment.on_readiness_changed();
                }
                Err(RevisionUnavailable(self.revision.number))
            }
            Err(error) => Ok(ReplayAnswer::failed(error_chain(&error))),
        }
    }
}

impl ReplayAnswer {
    fn failed(problem: String) -> Self {
        Self { status: 0, failure: Some(problem), body: Some(Bytes::new()) }
    }
}

fn build_request(request: &ReplayRequest, address: &str) -> http::Result<Request<Full<Bytes>>> {
    let uri = Uri::builder().scheme("http").authority(address).path_and_query(&*request.path);
    Request::builder()
        .method(request.method.as_str())
        .uri(uri.build()?)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::ACCEPT_ENCODING, "identity")
        .header(headers::REQUEST_ID, request.request_id.as_str())
        .header(headers::REPLAY, "1")
        .body(Full::new(request.body.clone()))
}

/// Reads a whole response. It is a failure if it would be one for a client's request.
async fn read_answer(response: Response<Incoming>) -> Result<ReplayAnswer, hyper::Error> {
    let (head, mut frames) = response.into_parts();
    let mut events = BodyReader::assembling(&head.headers);
    let mut body = Some(Vec::new());
    while let Some(frame) = frames.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if let Some(events) = &mut events {
            events.read(&data);
        }
        body.take_if(|body| body.len() + data.len() > ANSWER_BYTES_MAX);
        if let Some(body) = &mut body {
            body.extend_from_slice(&data);
        }
    }

    let mut has_error_event = false;
    if let Some(mut events) = events {
        events.finish(/* observation */ None);
        has_error_event = events.has_error_event();
        match events.take_answer() {
            _ if has_error_event => {}
            Ok(answer) => body = Some(answer.into_bytes()),
            Err(SkipReason::Oversized) => body = None,
            // Other streams are compared as bytes.
            Err(_) => {}
        }
    }

    let status = head.status.as_u16();
    let failure = if status >= 400 {
        Some(format!("status {status}"))
    } else if head.headers.get(headers::ERROR).is_some_and(|value| value == "1") {
        Some(format!("{}: 1", headers::ERROR))
    } else {
        has_error_event.then(|| "an error event".to_owned())
    };
    Ok(ReplayAnswer { status, failure, body: body.map(Bytes::from) })
}
