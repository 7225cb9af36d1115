//! The agent's end of the `Track` RPC, which carries one HTTP request of a stage's MLflow client.

mod uncommitted_points;

use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use runyard_proto::MESSAGE_BYTES_MAX;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::track_request::Part as RequestPart;
use runyard_proto::agent::track_response::Part as ResponsePart;
use runyard_proto::agent::{
    TrackRequest, TrackRequestEnd, TrackRequestHead, TrackResponse, TrackResponseHead,
};
use runyard_transport::retry::Backoff;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

pub(crate) use uncommitted_points::UncommittedPoints;

use crate::client::CoordinatorClient;

/// Maximum size of the body in one message, and of an artifact that the agent can send again.
pub(crate) const CHUNK_BYTES: usize = 256 << 10;
/// MLflow's client gives up on a request after 120 s, and then makes further tries of its own.
pub(crate) const RETRY_BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(2),
    budget: Duration::from_secs(100),
};

/// Sends a whole request once, and returns the head and the body of its response.
pub(crate) async fn exchange(
    client: &CoordinatorClient,
    head: TrackRequestHead,
    body: Bytes,
) -> Result<(TrackResponseHead, Bytes), Status> {
    let (head, mut rest) = open(client.channels.mlflow_tracking(), &head, &body, None).await?;
    let mut response = Vec::new();
    while let Some(chunk) = next_chunk(&mut rest).await? {
        response.extend_from_slice(&chunk);
    }
    Ok((head, response.into()))
}

/// Starts the RPC with the `prefix` of the body, and returns the response's head. Without `rest`,
/// that is the whole body.
pub(crate) async fn open(
    channel: Channel,
    head: &TrackRequestHead,
    prefix: &Bytes,
    rest: Option<mpsc::Receiver<TrackRequest>>,
) -> Result<(TrackResponseHead, Streaming<TrackResponse>), Status> {
    let mut initial = vec![message(RequestPart::Head(head.clone()))];
    initial.extend(body_messages(prefix));
    let rest = rest.unwrap_or_else(|| {
        initial.push(end_message());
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

pub(crate) fn body_messages(bytes: &Bytes) -> Vec<TrackRequest> {
    let chunks = bytes.chunks(CHUNK_BYTES);
    chunks.map(|chunk| message(RequestPart::Body(bytes.slice_ref(chunk)))).collect()
}

pub(crate) fn end_message() -> TrackRequest {
    message(RequestPart::End(TrackRequestEnd {}))
}

fn message(part: RequestPart) -> TrackRequest {
    TrackRequest { part: Some(part) }
}

pub(crate) async fn next_chunk(
    response: &mut Streaming<TrackResponse>,
) -> Result<Option<Bytes>, Status> {
    Ok(response.message().await?.map(|message| match message.part {
        Some(ResponsePart::Body(bytes)) => bytes,
        _ => Bytes::new(),
    }))
}
