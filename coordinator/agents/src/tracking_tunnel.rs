//! The coordinator's end of `Agent/Track`, which carries one HTTP request of a stage's MLflow client and its response.

use std::io;
use std::pin::Pin;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{Request, Response};
use axum::response::IntoResponse as _;
use futures::stream::{self, Stream, StreamExt as _};
use runyard_leader::reports::convert;
use runyard_mlflow::error::MlflowError;
use runyard_mlflow::{KeptPoints, LoggedTaskMetrics, PointReceipt, TunnelOrigin};
use runyard_proto::agent::{
    TrackRequest, TrackResponse, TrackResponseHead, track_request, track_response,
};
use runyard_transport::ConnectInfo;
use runyard_types::NodeName;
use tonic::Status;
use tower::ServiceExt as _;

/// Maximum size of one message's part of a response body.
const PIECE_BYTES_MAX: usize = 256 << 10;

pub type TrackResponses = Pin<Box<dyn Stream<Item = Result<TrackResponse, Status>> + Send>>;

/// Passes the request in `messages` to the MLflow `routes`, and returns their response.
pub async fn serve(
    routes: Router,
    node: NodeName,
    connection: Option<ConnectInfo>,
    mut messages: impl Stream<Item = Result<TrackRequest, Status>> + Send + Unpin + 'static,
) -> Result<TrackResponses, Status> {
    let first = messages.next().await.transpose()?.and_then(|message| message.part);
    let Some(track_request::Part::Head(head)) = first else {
        return Err(Status::invalid_argument("a tracking request must begin with its head"));
    };
    let worker = convert::worker_key(&head.project, &head.worker)?;

    let mut request = Request::builder()
        .method(head.method.as_str())
        .uri(head.path_and_query)
        .extension(KeptPoints { buffer_id: head.buffer_id, wants_commit: head.commits_points })
        .extension(TunnelOrigin { node, worker });
    if let Some(connection) = connection {
        request = request.extension(connection);
    }

    let response = match request.body(request_body(messages)) {
        Ok(request) => routes.oneshot(request).await.into_response(),
        Err(error) => MlflowError::invalid(format!("malformed request: {error}")).into_response(),
    };
    Ok(response_messages(response))
}

/// Returns the body that `messages` carry. It fails unless they end with the end marker, because a cancelled stream looks like
/// a finished one.
fn request_body(
    messages: impl Stream<Item = Result<TrackRequest, Status>> + Send + Unpin + 'static,
) -> Body {
    let pieces = stream::try_unfold(messages, |mut messages| async move {
        let message = messages.next().await.transpose().map_err(io::Error::other)?;
        match message.and_then(|message| message.part) {
            Some(track_request::Part::Body(piece)) => Ok(Some((piece, messages))),
            Some(track_request::Part::End(_)) => Ok(None),
            Some(track_request::Part::Head(_)) | None => {
                Err(io::Error::other("the stage's connection closed before the end of the body"))
            }
        }
    });
    Body::from_stream(pieces)
}

fn response_messages(response: Response<Body>) -> TrackResponses {
    let (parts, body) = response.into_parts();
    let header = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
    let receipt = parts.extensions.get::<PointReceipt>().copied().unwrap_or_default();
    let head = TrackResponseHead {
        status: parts.status.as_u16().into(),
        content_type: header(CONTENT_TYPE).unwrap_or_default().to_owned(),
        // Whether the request logged metrics that also belong in the task's own series.
        is_task_metrics: parts.extensions.get::<LoggedTaskMetrics>().is_some(),
        content_length: header(CONTENT_LENGTH).and_then(|length| length.parse().ok()),
        buffer_id: receipt.buffer_id,
        awaited_commit: receipt.awaited_commit,
        last_commit: receipt.last_commit,
    };

    let pieces = body.into_data_stream().flat_map(|data| {
        stream::iter(match data {
            Ok(data) => split(data).map(|piece| Ok(track_response::Part::Body(piece))).collect(),
            Err(error) => vec![Err(Status::unavailable(format!("the response broke: {error}")))],
        })
    });
    let parts = stream::iter([Ok(track_response::Part::Head(head))]).chain(pieces);
    Box::pin(parts.map(|part| part.map(|part| TrackResponse { part: Some(part) })))
}

fn split(mut data: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        (!data.is_empty()).then(|| data.split_to(data.len().min(PIECE_BYTES_MAX)))
    })
}
