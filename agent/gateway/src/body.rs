//! Streaming bodies: request bodies that can be replayed for a retry, and response bodies that are
//! tracked until they end.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::exchange::RequestAttempt;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;
/// The body type of all responses.
pub(crate) type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;

/// Maximum number of request body bytes buffered for a retry. A longer body is sent only once.
const REPLAY_MAX: usize = 256 * 1024;

pub(crate) fn full(bytes: impl Into<Bytes>) -> ResponseBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// A request body that streams through while buffering its start for retries.
///
/// Each [`AttemptBody`] starts at the first byte: it replays the buffered data and then continues
/// reading from the client. Forwarding never waits for the complete body.
#[derive(Debug, Clone)]
pub(crate) struct ReplayableBody(Arc<Mutex<ReplayState>>);

#[derive(Debug)]
struct ReplayState {
    rest: Option<Incoming>,
    kept: Vec<Bytes>,
    kept_bytes: usize,
    /// More than [`REPLAY_MAX`] bytes have passed, so the buffer was discarded.
    too_long: bool,
    trailers: Option<http::HeaderMap>,
    /// The number of the latest attempt. Only that attempt receives new bytes; an earlier attempt
    /// that still polls gets an error.
    sending: u64,
    awaited: AwaitedParty,
    /// When `awaited` was last set or data last passed through.
    since: Instant,
}

/// The side that the gateway is waiting for while it forwards a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AwaitedParty {
    /// The client has to send more of the body.
    User,
    /// The replica has to read the available body data or respond.
    Replica,
}

impl ReplayableBody {
    pub(crate) fn new(body: Incoming) -> Self {
        let rest = (!body.is_end_stream()).then_some(body);
        Self(Arc::new(Mutex::new(ReplayState {
            rest,
            kept: Vec::new(),
            kept_bytes: 0,
            too_long: false,
            trailers: None,
            sending: 0,
            awaited: AwaitedParty::Replica,
            since: Instant::now(),
        })))
    }

    /// Idle timeout: completes when one side has made no progress for `within`, and returns that
    /// side.
    pub(crate) async fn overdue(&self, within: Duration) -> AwaitedParty {
        loop {
            let (awaited, since) = {
                let source = lock(&self.0);
                (source.awaited, source.since)
            };
            let left = within.saturating_sub(since.elapsed());
            if left.is_zero() {
                return awaited;
            }
            tokio::time::sleep(left).await;
        }
    }

    /// Returns whether the body can still be replayed in full for a retry.
    pub(crate) fn can_replay_body(&self) -> bool {
        !lock(&self.0).too_long
    }

    pub(crate) fn send(&self) -> AttemptBody {
        let mut source = lock(&self.0);
        source.sending += 1;
        source.turn(AwaitedParty::Replica);
        let again: VecDeque<Bytes> = source.kept.iter().cloned().collect();
        AttemptBody { source: Arc::clone(&self.0), again, number: source.sending, ended: false }
    }
}

impl ReplayState {
    fn turn(&mut self, awaited: AwaitedParty) {
        (self.awaited, self.since) = (awaited, Instant::now());
    }
}

/// One attempt at sending a [`ReplayableBody`].
#[derive(Debug)]
pub(crate) struct AttemptBody {
    source: Arc<Mutex<ReplayState>>,
    again: VecDeque<Bytes>,
    number: u64,
    ended: bool,
}

fn lock(source: &Mutex<ReplayState>) -> MutexGuard<'_, ReplayState> {
    source.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Body for AttemptBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(bytes) = self.again.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(bytes))));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        let this = &mut *self;
        let mut source = lock(&this.source);
        if source.sending != this.number {
            return Poll::Ready(Some(Err("superseded by a retry".into())));
        }
        let Some(rest) = &mut source.rest else {
            this.ended = true;
            let trailers = source.trailers.clone();
            return Poll::Ready(trailers.map(|trailers| Ok(Frame::trailers(trailers))));
        };
        let frame = Pin::new(rest).poll_frame(context);
        if frame.is_pending() && source.awaited == AwaitedParty::Replica {
            source.turn(AwaitedParty::User);
        }
        let frame = ready!(frame);
        source.turn(AwaitedParty::Replica);
        let Some(frame) = frame else {
            source.rest = None;
            this.ended = true;
            return Poll::Ready(None);
        };
        let frame = frame?;
        if let Some(data) = frame.data_ref() {
            source.kept_bytes += data.len();
            source.too_long |= source.kept_bytes > REPLAY_MAX;
            if source.too_long {
                source.kept = Vec::new();
            } else {
                source.kept.push(data.clone());
            }
        } else if let Some(trailers) = frame.trailers_ref() {
            source.trailers = Some(trailers.clone());
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        let source = lock(&self.source);
        self.again.is_empty() && source.rest.is_none() && source.trailers.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        let again: u64 = self.again.iter().map(|bytes| bytes.len() as u64).sum();
        let rest = match &lock(&self.source).rest {
            None => SizeHint::with_exact(0),
            Some(rest) => rest.size_hint(),
        };
        let mut hint = SizeHint::new();
        if let Some(upper) = rest.upper() {
            hint.set_upper(upper + again);
        }
        hint.set_lower(rest.lower() + again);
        hint
    }
}

/// A response body that is forwarded frame by frame, and records the attempt's outcome when it
/// ends.
#[derive(Debug)]
pub(crate) struct TrackedBody {
    inner: Incoming,
    exchange: Option<RequestAttempt>,
}

impl TrackedBody {
    pub(crate) fn new(inner: Incoming, exchange: RequestAttempt) -> Self {
        let mut watched = Self { inner, exchange: Some(exchange) };
        watched.settle_if_ended();
        watched
    }

    /// Settles the attempt if the stream has ended. The server may skip the final poll of a body
    /// whose length is known.
    fn settle_if_ended(&mut self) {
        if self.inner.is_end_stream() {
            self.settle(false);
        }
    }

    fn settle(&mut self, is_error: bool) {
        if let Some(exchange) = self.exchange.take() {
            exchange.settle(is_error);
        }
    }
}

impl Body for TrackedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        match &frame {
            None => self.settle(false),
            Some(Err(_)) => self.settle(true),
            Some(Ok(_)) => self.settle_if_ended(),
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
