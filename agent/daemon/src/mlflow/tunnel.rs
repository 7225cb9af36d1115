//! Sends a stage's request through the `Track` RPC, and waits out a failover.

use axum::body::Body;
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use futures::stream;
use runyard_proto::agent::{TrackRequest, TrackRequestHead, TrackResponse, TrackResponseHead};
use runyard_transport::retry;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Streaming;

use super::MlflowContext;
use super::error::EndpointError;
use super::request_body::{RequestBody, STALL_TIMEOUT};
use crate::track_rpc::{
    CHUNK_BYTES, RETRY_BACKOFF, UncommittedPoints, body_messages, end_message, exchange,
    next_chunk, open,
};

/// Maximum size of a request that is not an artifact transfer, which is held in memory.
const CALL_BYTES_MAX: usize = 2 << 20;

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
    uncommitted: &UncommittedPoints,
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

    let send = |head, body| exchange(&ctx.client, head, body);
    let result = retry::retry(RETRY_BACKOFF, || uncommitted.call(head, &request, &send));
    let (head, response) = result.await?;
    Ok(CompletedCall { request, head, response })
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
    let _ = sender.send(end_message()).await;
    Ok(())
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
