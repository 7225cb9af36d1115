//! Response bodies, which are forwarded frame by frame and tracked until they end.
//!
//! An *attempt* here is one try of a request on one replica.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::StatusCode;
use http_body_util::Either;
use hyper::body::{Body, Frame, SizeHint};
use runyard_support::error_chain;
use tokio::time::Sleep;

use crate::body::BoxError;
use crate::exchange::RequestAttempt;
use crate::grpc::{self, GrpcCall};
use crate::outcome::RequestEnding;
use crate::request_body::{NextFrame, ReplayableBody};
use crate::route::to_duration;
use crate::upstream::{UpstreamBody, UpstreamRequest};

/// A client that leaves after a pause of this length has given up. Otherwise it has read enough.
const STALL_MIN: Duration = Duration::from_secs(1);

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
    has_data: bool,
    /// Since when the replica is awaited, after the first data.
    paused_since: Option<Instant>,
    /// The error that the next poll returns.
    pending_error: Option<BoxError>,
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
            has_data: false,
            paused_since: None,
            pending_error: None,
        };

        if is_empty {
            tracked.finish();
        }
        tracked
    }

    fn finish(&mut self) {
        let Some((body, attempt)) = self.source.take() else { return };
        let now = Instant::now();
        // Before the attempt frees its slot on the replica, so that the next request finds the
        // connection.
        if let Either::Left(http1_exchange) = body {
            http1_exchange.recycle(&attempt.replica.connection_pool, now);
        }
        attempt.finish_response(now);
    }

    /// Ends the body early. A gRPC client gets a status, and any other a broken stream.
    fn abort(&mut self, status: StatusCode, problem: &str, context: &Context<'_>) -> NextFrame {
        if let Some((_, attempt)) = self.source.take() {
            attempt.finish(match status {
                _ if self.request.has_client_failed() => RequestEnding::Cancelled,
                StatusCode::GATEWAY_TIMEOUT => RequestEnding::TimedOut,
                _ => RequestEnding::Disconnected,
            });
        }

        let message = format!("the replica's response broke off: {problem}");
        if self.grpc.is_some() {
            return Poll::Ready(Some(Ok(Frame::trailers(grpc::error_trailers(status, &message)))));
        }

        // An error makes the server discard its buffer, so it gets a turn to send that first.
        self.pending_error = Some(message.into());
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn poll_idle_timeout(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(limit) = self.stream_timeout else { return Poll::Pending };
        self.idle_timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(limit)))
            .as_mut()
            .poll(context)
    }
}

/// Returns whether data holds only blank lines and the comments of server-sent events.
fn is_keep_alive(data: &[u8]) -> bool {
    let is_comment = |line: &[u8]| matches!(line.trim_ascii_start(), [] | [b':', ..]);
    // The first test spares a large answer the search for a line's end.
    is_comment(data) && data.split(|byte| *byte == b'\n').all(is_comment)
}

impl Drop for TrackedBody {
    fn drop(&mut self) {
        let Some((_, attempt)) = self.source.take() else { return };
        if attempt.has_final_event() {
            return attempt.finish_response(Instant::now());
        }

        let is_flowing =
            self.has_data && self.paused_since.is_none_or(|since| since.elapsed() < STALL_MIN);
        attempt.finish(if is_flowing {
            RequestEnding::Cancelled
        } else {
            RequestEnding::Abandoned
        });
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        let this = self.get_mut();
        let Some((body, attempt)) = &mut this.source else {
            return Poll::Ready(this.pending_error.take().map(Err));
        };
        let frame = match Pin::new(&mut *body).poll_frame(context).map(Option::transpose) {
            Poll::Ready(Ok(frame)) => frame,
            Poll::Ready(Err(error)) => {
                return this.abort(StatusCode::BAD_GATEWAY, &error_chain(&*error), context);
            }
            Poll::Pending => {
                if this.has_data {
                    this.paused_since.get_or_insert_with(Instant::now);
                }
                ready!(this.poll_idle_timeout(context));
                let problem = "no data within `stream-timeout`";
                return this.abort(StatusCode::GATEWAY_TIMEOUT, problem, context);
            }
        };

        this.idle_timer = None;
        let has_resumed = this.paused_since.take().is_some();
        let data = frame.as_ref().and_then(Frame::data_ref);
        if let Some(data) = data.filter(|data| !data.is_empty()) {
            this.has_data = true;
            attempt.record_data(data);
            if has_resumed && !is_keep_alive(data) {
                attempt.record_progress(/* is_stream */ body.size_hint().exact().is_none());
            }
        }

        let trailers = frame.as_ref().and_then(Frame::trailers_ref);
        if let Some(failure) = this.grpc.zip(trailers).and_then(|(call, it)| call.failure(it)) {
            attempt.record_failure(failure);
        }

        // The server does not poll again after trailers, or after a known length.
        if data.is_none() || body.is_end_stream() {
            this.finish();
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.source.is_none() && self.pending_error.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        self.source.as_ref().map_or(SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}
