//! Response bodies, which are forwarded frame by frame and tracked until they end.
//!
//! An *attempt* here is one try of a request on one replica.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use http_body_util::Either;
use hyper::body::{Body, Frame, SizeHint};
use runyard_support::error_chain;
use tokio::time::Sleep;

use crate::body::BoxError;
use crate::exchange::RequestAttempt;
use crate::grpc::{self, GrpcCall};
use crate::request_body::ReplayableBody;
use crate::route::to_duration;
use crate::upstream::{UpstreamBody, UpstreamRequest};

/// A response body that records the attempt's outcome when it ends.
#[derive(Debug)]
pub(crate) struct TrackedBody {
    /// `None` once the body has ended.
    source: Option<(UpstreamBody, RequestAttempt)>,
    request: ReplayableBody,
    grpc: Option<GrpcCall>,
    stream_timeout: Option<Duration>,
    /// Runs only while the replica is awaited, so a slow client does not trigger it.
    idle_timer: Option<Pin<Box<Sleep>>>,
}

impl TrackedBody {
    pub(crate) fn new(
        body: UpstreamBody,
        attempt: RequestAttempt,
        request: &UpstreamRequest,
    ) -> Self {
        let stream_timeout = attempt.revision.spec().traffic.stream_timeout.map(to_duration);
        let is_empty = body.is_end_stream();
        let mut tracked = Self {
            source: Some((body, attempt)),
            request: request.body.clone(),
            grpc: request.grpc,
            stream_timeout,
            idle_timer: None,
        };

        if is_empty {
            tracked.finish();
        }
        tracked
    }

    fn finish(&mut self) {
        let Some((body, attempt)) = self.source.take() else { return };
        // Before the attempt frees its slot on the replica, so that the next request finds the
        // connection.
        if let Either::Left(http1_exchange) = body {
            http1_exchange.recycle(&attempt.replica.connection_pool);
        }
        attempt.finish(/* is_error */ false);
    }

    /// Ends the body early. A gRPC client gets a status, and any other a broken stream.
    fn abort(&mut self, status: StatusCode, problem: &str) -> Result<Frame<Bytes>, BoxError> {
        if let Some((_, attempt)) = self.source.take()
            && !self.request.has_client_failed()
        {
            attempt.finish(/* is_error */ true);
        }

        let message = format!("the replica's response broke off: {problem}");
        match self.grpc {
            Some(_) => Ok(Frame::trailers(grpc::error_trailers(status, &message))),
            None => Err(message.into()),
        }
    }

    fn poll_idle_timeout(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(limit) = self.stream_timeout else { return Poll::Pending };
        self.idle_timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)))
            .as_mut()
            .poll(context)
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        let Some((body, attempt)) = &mut this.source else { return Poll::Ready(None) };
        let frame = match Pin::new(&mut *body).poll_frame(context).map(Option::transpose) {
            Poll::Ready(Ok(frame)) => frame,
            Poll::Ready(Err(error)) => {
                return Poll::Ready(Some(
                    this.abort(StatusCode::BAD_GATEWAY, &error_chain(&*error)),
                ));
            }
            Poll::Pending => {
                ready!(this.poll_idle_timeout(context));
                let problem = "no data within `stream-timeout`";
                return Poll::Ready(Some(this.abort(StatusCode::GATEWAY_TIMEOUT, problem)));
            }
        };

        this.idle_timer = None;
        let data = frame.as_ref().and_then(Frame::data_ref);
        // The observation feeds the statistical comparison of revisions.
        if let (Some(data), Some(observation)) = (data, &mut attempt.observation) {
            observation.record_data(data);
        }

        let trailers = frame.as_ref().and_then(Frame::trailers_ref);
        if this.grpc.zip(trailers).is_some_and(|(call, trailers)| call.is_server_fault(trailers)) {
            attempt.record_error();
        }

        // The server does not poll again after trailers, or after a known length.
        if data.is_none() || body.is_end_stream() {
            this.finish();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}
