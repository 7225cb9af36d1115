//! Sends a stage's request through the `Track` RPC, and waits out a failover.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use runyard_proto::MESSAGE_BYTES_MAX;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::track_request::Part as RequestPart;
use runyard_proto::agent::track_response::Part as ResponsePart;
use runyard_proto::agent::{
    TrackRequest, TrackRequestEnd, TrackRequestHead, TrackResponse, TrackResponseHead,
};
use runyard_transport::retry::{self, Backoff};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::MlflowContext;
use super::error::EndpointError;
use super::request_body::{RequestBody, STALL_TIMEOUT};

/// Maximum size of the body in one message, and of an artifact that the agent can send again.
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of any other request, which is held in memory.
const CALL_BYTES_MAX: usize = 2 << 20;
/// MLflow's client gives up on a request after 120 s, and then makes further tries of its own.
const RETRY_BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(2),
    budget: Duration::from_secs(100),
};

/// A request that is not an artifact transfer, and its answer.
#[derive(Debug)]
pub(super) struct CompletedCall {
    pub(super) request: Bytes,
    pub(super) head: TrackResponseHead,
    pub(super) response: Bytes,
}

/// Makes a request that is not an artifact transfer. It is repeated even if it may have been
/// executed, as it would be by MLflow's client.
pub(super) async fn call(
    ctx: &MlflowContext,
    head: &TrackRequestHead,
    body: &mut RequestBody,
) -> Result<CompletedCall, EndpointError> {
    let request = body.read_prefix(CALL_BYTES_MAX).await?;
    if !body.has_ended() {
        return Err(EndpointError::BadRequest(format!(
            "the request is larger than {} MiB; log large data as an artifact",
            CALL_BYTES_MAX >> 20
        )));
    }

    let result = retry::retry(RETRY_BACKOFF, || async {
        let (head, mut rest) =
            open(ctx.client.channels.mlflow_tracking(), head, &request, None).await?;
        let mut response = Vec::new();
        while let Some(chunk) = next_chunk(&mut rest).await? {
            response.extend_from_slice(&chunk);
        }
        Ok((head, response))
    });
    let (head, response) = result.await?;
    Ok(CompletedCall { request, head, response: response.into() })
}

/// Uploads, downloads or lists artifacts, streaming both bodies. Holds `request_permits` until the
/// response has ended.
pub(super) async fn transfer_artifact(
    ctx: &MlflowContext,
    head: &TrackRequestHead,
    body: &mut RequestBody,
    request_permits: [Option<OwnedSemaphorePermit>; 2],
) -> Result<Response, EndpointError> {
    let prefix = body.read_prefix(CHUNK_BYTES).await?;
    let channel = || ctx.client.channels.mlflow_artifacts();
    let (head, rest) = if body.has_ended() {
        retry::retry(RETRY_BACKOFF, || open(channel(), head, &prefix, None)).await?
    } else {
        // Only the client can repeat a streamed body, so do not start without a leader.
        let mut connected = ctx.client.connected.subscribe();
        let wait = async { connected.wait_for(|is_connected| *is_connected).await.is_ok() };
        let _ = tokio::time::timeout(RETRY_BACKOFF.budget, wait).await;

        let (sender, receiver) = mpsc::channel(2);
        // Cancel-safe: an upload that is dropped lacks its end marker, and is discarded.
        tokio::select! {
            result = open(channel(), head, &prefix, Some(receiver)) => result?,
            Err(error) = send_rest(body, sender) => return Err(error),
        }
    };

    let (sender, receiver) = mpsc::channel(2);
    ctx.tasks.spawn_io("mlflow-download", async move {
        relay_response(rest, sender).await;
        drop(request_permits);
    });

    // Without the end marker the connection is aborted, so the client cannot keep half a file.
    let chunks = stream::unfold(receiver, |mut receiver| async {
        let next = receiver.recv().await.ok_or_else(|| std::io::Error::other("download aborted"));
        next.transpose().map(|chunk| (chunk, receiver))
    });
    Ok(http_response(&head, Body::from_stream(chunks)))
}

/// Starts the RPC with the `prefix` of the body, and returns the response's head. Without `rest`,
/// that is the whole body.
async fn open(
    channel: Channel,
    head: &TrackRequestHead,
    prefix: &Bytes,
    rest: Option<mpsc::Receiver<TrackRequest>>,
) -> Result<(TrackResponseHead, Streaming<TrackResponse>), Status> {
    let mut initial = vec![message(RequestPart::Head(head.clone()))];
    initial.extend(body_messages(prefix));
    let rest = rest.unwrap_or_else(|| {
        initial.push(message(RequestPart::End(TrackRequestEnd {})));
        let (_, closed_receiver) = mpsc::channel(1);
        closed_receiver
    });
    let messages = stream::iter(initial).chain(ReceiverStream::new(rest));

    let mut client = AgentClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let mut response = client.track(messages).await?.into_inner();
    match response.message().await?.and_then(|message| message.part) {
        Some(ResponsePart::Head(head)) if [429, 503].contains(&head.status) => {
            let error_text = next_chunk(&mut response).await?.unwrap_or_default();
            Err(Status::unavailable(String::from_utf8_lossy(&error_text)))
        }
        Some(ResponsePart::Head(head)) => Ok((head, response)),
        _ => Err(Status::unavailable("the response has no head")),
    }
}

async fn send_rest(
    body: &mut RequestBody,
    sender: mpsc::Sender<TrackRequest>,
) -> Result<(), EndpointError> {
    // If the RPC no longer takes messages, its response says why.
    while let Some(bytes) = body.next().await? {
        for message in body_messages(&bytes) {
            if sender.send(message).await.is_err() {
                return Ok(());
            }
        }
    }
    let _ = sender.send(message(RequestPart::End(TrackRequestEnd {}))).await;
    Ok(())
}

fn body_messages(bytes: &Bytes) -> Vec<TrackRequest> {
    let chunks = bytes.chunks(CHUNK_BYTES);
    chunks.map(|chunk| message(RequestPart::Body(bytes.slice_ref(chunk)))).collect()
}

fn message(part: RequestPart) -> TrackRequest {
    TrackRequest { part: Some(part) }
}

/// Passes on a response's chunks, and then `None`. Gives up on a client that stops reading, since
/// its unread data would block the connection that all workers share.
async fn relay_response(
    mut response: Streaming<TrackResponse>,
    sender: mpsc::Sender<Option<Bytes>>,
) {
    while let Ok(next) = next_chunk(&mut response).await {
        let is_last = next.is_none();
        if sender.send_timeout(next, STALL_TIMEOUT).await.is_err() || is_last {
            return;
        }
    }
}

async fn next_chunk(response: &mut Streaming<TrackResponse>) -> Result<Option<Bytes>, Status> {
    Ok(response.message().await?.map(|message| match message.part {
        Some(ResponsePart::Body(bytes)) => bytes,
        _ => Bytes::new(),
    }))
}

/// Builds the HTTP response from the coordinator's head.
pub(super) fn http_response(head: &TrackResponseHead, body: Body) -> Response {
    let mut response = Response::new(body);
    let status = u16::try_from(head.status).ok().and_then(|code| StatusCode::from_u16(code).ok());
    *response.status_mut() = status.unwrap_or(StatusCode::BAD_GATEWAY);

    if let Some(value) =
        HeaderValue::from_str(&head.content_type).ok().filter(|value| !value.is_empty())
    {
        response.headers_mut().insert(CONTENT_TYPE, value);
    }
    if let Some(length) = head.content_length {
        response.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    response
}
