//! Responses scoped to a leadership: a local response ends when this peer stops leading, and a
//! forwarded one when the leader is lost.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Response, StatusCode};
use hyper::body::{Body as _, Frame, SizeHint};
use runyard_transport::retry::not_executed_status;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::Status;

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Returns a retryable error response. The request may already have taken effect.
pub(crate) fn unavailable(is_grpc: bool, message: &str) -> Response<Body> {
    temporary_error_response(is_grpc, Status::unavailable(message))
}

/// Returns a retryable error response which states that the request was not executed.
pub(crate) fn unavailable_not_executed(is_grpc: bool, message: &str) -> Response<Body> {
    temporary_error_response(is_grpc, not_executed_status(message))
}

fn temporary_error_response(is_grpc: bool, status: Status) -> Response<Body> {
    if is_grpc {
        return status.into_http();
    }
    let mut response = Response::new(Body::from(format!("{}\n", status.message())));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.extensions_mut().insert(status);
    response
}

/// Returns an error response that the client should not retry.
pub(crate) fn refusal_response(is_grpc: bool, status: &Status) -> Response<Body> {
    if is_grpc {
        return status.clone().into_http();
    }
    let mut response = Response::new(Body::from(format!("{}\n", status.message())));
    *response.status_mut() = StatusCode::FORBIDDEN;
    response.extensions_mut().insert(status.clone());
    response
}

/// Wraps `response` so that it ends early if `leadership_ended` is cancelled or its source fails.
/// gRPC clients then get a retryable status.
pub(crate) fn end_on_cancel(
    response: Response<Body>,
    leadership_ended: &CancellationToken,
) -> Response<Body> {
    if response.body().is_end_stream() {
        return response;
    }
    let is_grpc = is_grpc(response.headers());
    let leadership_ended = Box::pin(leadership_ended.clone().cancelled_owned());
    response.map(|inner| {
        Body::new(LeaderScopedBody { inner, leadership_ended, is_grpc, has_ended: false })
    })
}

struct LeaderScopedBody {
    inner: Body,
    leadership_ended: Pin<Box<WaitForCancellationFutureOwned>>,
    is_grpc: bool,
    has_ended: bool,
}

impl LeaderScopedBody {
    fn end_early(&mut self, message: &str) -> Result<Frame<Bytes>, axum::Error> {
        self.has_ended = true;
        self.inner = Body::empty();
        if !self.is_grpc {
            return Err(axum::Error::new(std::io::Error::other(message.to_owned())));
        }

        let mut trailers = HeaderMap::new();
        Status::unavailable(message).add_header(&mut trailers).map_err(axum::Error::new)?;
        Ok(Frame::trailers(trailers))
    }
}

impl hyper::body::Body for LeaderScopedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(None);
        }

        match Pin::new(&mut this.inner).poll_frame(cx) {
            Poll::Ready(Some(Err(error))) => {
                let message =
                    format!("lost the connection to the leader during the response: {error}");
                Poll::Ready(Some(this.end_early(&message)))
            }
            Poll::Ready(frame) => Poll::Ready(frame),
            Poll::Pending => {
                std::task::ready!(this.leadership_ended.as_mut().poll(cx));
                Poll::Ready(Some(this.end_early("the leader has changed; try again")))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // The size is unknown, because the body may end early.
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use http_body_util::BodyExt as _;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    type Frames = mpsc::Sender<Result<Bytes, std::io::Error>>;

    fn answer(kind: &str, over: &CancellationToken) -> (Frames, Response<Body>) {
        let (send, receive) = mpsc::channel(4);
        let body = Body::from_stream(ReceiverStream::new(receive).boxed());
        let response = Response::builder().header(CONTENT_TYPE, kind).body(body).expect("made");
        (send, end_on_cancel(response, over))
    }

    #[tokio::test]
    async fn f17_grpc_stream_ends_with_retryable_status_on_leader_loss() {
        for by_leader in [true, false] {
            let leader_lost = CancellationToken::new();
            let (send, mut response) = answer("application/grpc", &leader_lost);
            send.send(Ok(Bytes::from_static(b"one"))).await.expect("taken");
            let first = response.body_mut().frame().await.expect("a frame").expect("good");
            assert_eq!(first.into_data().expect("data"), "one");
            if by_leader {
                leader_lost.cancel();
            } else {
                send.send(Err(std::io::Error::other("reset"))).await.expect("taken");
            }
            let last = response.body_mut().frame().await.expect("a frame").expect("good");
            let trailers = last.into_trailers().expect("trailers");
            assert_eq!(trailers["grpc-status"], "14");
            assert!(response.body_mut().frame().await.is_none());
        }
    }

    #[tokio::test]
    async fn non_grpc_stream_aborts_on_leader_loss() {
        let leader_lost = CancellationToken::new();
        let (_send, mut response) = answer("text/event-stream", &leader_lost);
        leader_lost.cancel();
        assert!(response.body_mut().frame().await.expect("a frame").is_err());
        assert_eq!(unavailable(false, "no leader").status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(unavailable(true, "no leader").headers()["grpc-status"], "14");
    }
}
