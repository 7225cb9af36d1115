//! Request bodies that stream through, and can be replayed for a retry or copied for a shadow
//! revision, which gets mirrored requests.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Either, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::sync::oneshot;

use crate::body::BoxError;
use crate::headers;

/// Maximum number of request body bytes buffered for a retry. A longer body is sent only once.
pub(crate) const REPLAY_MAX: usize = 256 * 1024;
/// Maximum number of bytes of a refused request that are read to keep its connection open.
const DISCARD_MAX: u64 = 64 * 1024;
/// How long a refusal waits for those bytes. Clients send them together with the headers.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(20);

/// A request body that streams through while buffering its start. It holds `None` if it is empty.
///
/// Each [`AttemptBody`] starts at the first byte: it replays the buffered data and then continues
/// reading from the client. Forwarding never waits for the complete body.
#[derive(Debug, Clone)]
pub(crate) struct ReplayableBody(Option<Arc<Mutex<ReplayState>>>);

/// A client's connection, or a body that the gateway has read in order to route it.
type BodySource = Either<Incoming, Full<Bytes>>;

#[derive(Debug)]
struct ReplayState {
    unread: Option<BodySource>,
    buffered: Vec<Bytes>,
    read_bytes: usize,
    /// Once more bytes than this have been read, `buffered` is discarded.
    buffered_bytes_max: usize,
    trailers: Option<http::HeaderMap>,
    /// Receives the complete body, if it has at most so many bytes.
    copy: Option<(oneshot::Sender<Vec<Bytes>>, usize)>,
    /// Reading from the client failed.
    is_broken: bool,
    /// The number of the latest attempt. Only that attempt receives bytes; an earlier attempt that
    /// still polls gets an error.
    latest_attempt: u64,
    awaited: AwaitedParty,
    /// When data last passed through or the wait for the client began, if ever.
    last_progress: Option<Instant>,
}

/// The side that the gateway is waiting for while it forwards a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AwaitedParty {
    /// The client has to send more of the body.
    Client,
    /// The replica has to read the available body data or respond.
    Replica,
}

impl ReplayableBody {
    pub(crate) fn new(body: Incoming) -> Self {
        Self::from_parts(Vec::new(), (!body.is_end_stream()).then_some(Either::Left(body)))
    }

    /// Returns a body that passes through as if its client sent it now.
    pub(crate) fn from_held(bytes: Bytes) -> Self {
        Self::from_parts(Vec::new(), (!bytes.is_empty()).then(|| Either::Right(bytes.into())))
    }

    pub(crate) fn from_chunks(chunks: Vec<Bytes>) -> Self {
        Self::from_parts(chunks, /* unread */ None)
    }

    fn from_parts(buffered: Vec<Bytes>, unread: Option<BodySource>) -> Self {
        if buffered.is_empty() && unread.is_none() {
            return Self(None);
        }
        Self(Some(Arc::new(Mutex::new(ReplayState {
            unread,
            buffered,
            read_bytes: 0,
            buffered_bytes_max: REPLAY_MAX,
            trailers: None,
            copy: None,
            is_broken: false,
            latest_attempt: 0,
            awaited: AwaitedParty::Replica,
            last_progress: None,
        }))))
    }

    /// Returns a channel that receives the body once it has passed through. The channel closes if
    /// the body exceeds `bytes_max` or is not read to its end.
    pub(crate) fn copy_when_complete(&self, bytes_max: usize) -> oneshot::Receiver<Vec<Bytes>> {
        let (sender, receiver) = oneshot::channel();
        match self.lock() {
            Some(mut state) => {
                state.copy = Some((sender, bytes_max));
                state.buffered_bytes_max = state.buffered_bytes_max.max(bytes_max);
            }
            None => drop(sender.send(Vec::new())),
        }
        receiver
    }

    /// Buffers up to `bytes_max`. Call it before the body is read.
    pub(crate) fn buffer_up_to(&self, bytes_max: usize) {
        if let Some(mut state) = self.lock() {
            state.buffered_bytes_max = state.buffered_bytes_max.max(bytes_max);
        }
    }

    /// Returns the length of a body that has not been read yet, if it is known.
    pub(crate) fn unread_length(&self) -> Option<u64> {
        self.lock().map_or(Some(0), |state| state.unread.as_ref()?.size_hint().exact())
    }

    /// Returns a copy of the body, if it has been read to its end and has at most `bytes_max`.
    pub(crate) fn copy_if_complete(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let Some(state) = self.lock() else { return Some(Vec::new()) };
        let fits = state.read_bytes <= bytes_max.min(state.buffered_bytes_max);
        (fits && state.unread.is_none()).then(|| state.buffered.concat())
    }

    /// Returns whether the end of the body has yet to be read from the client.
    pub(crate) fn has_unread_part(&self) -> bool {
        self.lock().is_some_and(|state| state.unread.is_some())
    }

    /// Reads and drops the rest of the body, if that is known to be short and arrives at once.
    pub(crate) async fn discard_short_rest(&self) {
        {
            let Some(mut state) = self.lock() else { return };
            let unread_bytes = state.unread.as_ref().and_then(|unread| unread.size_hint().exact());
            if state.is_broken || unread_bytes.is_none_or(|bytes| bytes > DISCARD_MAX) {
                return;
            }
            // A refused request is not mirrored.
            state.copy = None;
        }

        let _ = tokio::time::timeout(DISCARD_TIMEOUT, self.begin_attempt().collect()).await;
    }

    /// Returns how much of the body has been read from the client.
    pub(crate) fn read_bytes(&self) -> usize {
        self.lock().map_or(0, |state| state.read_bytes)
    }

    /// Idle timeout: completes when one side has made no progress for `timeout` since `start`, and
    /// returns that side.
    pub(crate) async fn idle_timeout(&self, start: Instant, timeout: Duration) -> AwaitedParty {
        let mut deadline = start + timeout;
        loop {
            tokio::time::sleep_until(deadline.into()).await;
            let Some(state) = self.lock() else { return AwaitedParty::Replica };
            deadline = state.last_progress.unwrap_or(start) + timeout;
            if deadline <= Instant::now() {
                return state.awaited;
            }
        }
    }

    /// Returns whether the body can still be replayed in full for a retry.
    pub(crate) fn can_replay_body(&self) -> bool {
        self.lock()
            .is_none_or(|state| state.read_bytes <= state.buffered_bytes_max && !state.is_broken)
    }

    /// Returns whether the client failed to deliver the body.
    pub(crate) fn has_client_failed(&self) -> bool {
        self.lock().is_some_and(|state| state.is_broken)
    }

    pub(crate) fn begin_attempt(&self) -> AttemptBody {
        let attempt_number = self.lock().map_or(0, |mut state| {
            state.latest_attempt += 1;
            state.awaited = AwaitedParty::Replica;
            state.latest_attempt
        });
        AttemptBody { source: self.clone(), attempt_number, sent_frames: 0 }
    }

    fn lock(&self) -> Option<MutexGuard<'_, ReplayState>> {
        self.0.as_ref().map(|state| state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

pub(crate) type NextFrame = Poll<Option<Result<Frame<Bytes>, BoxError>>>;

impl ReplayState {
    fn wait_for(&mut self, awaited: AwaitedParty) {
        (self.awaited, self.last_progress) = (awaited, Some(Instant::now()));
    }

    /// Returns the buffered frame with this index.
    fn replay(&self, index: usize) -> Option<Frame<Bytes>> {
        match self.buffered.get(index) {
            Some(data) => Some(Frame::data(data.clone())),
            None if index == self.buffered.len() => self.trailers.clone().map(Frame::trailers),
            None => None,
        }
    }

    fn poll_client(&mut self, context: &mut Context<'_>) -> NextFrame {
        let Some(unread) = &mut self.unread else { return Poll::Ready(None) };
        let frame = Pin::new(&mut *unread).poll_frame(context);
        let is_last = unread.is_end_stream();
        let missing_bytes = unread.size_hint().lower();
        if frame.is_pending() && self.awaited == AwaitedParty::Replica {
            self.wait_for(AwaitedParty::Client);
        }

        let mut frame = ready!(frame).transpose().inspect_err(|_| self.is_broken = true)?;
        // An HTTP/2 client can end a stream early without an error.
        if frame.is_none() && missing_bytes > 0 {
            self.is_broken = true;
            return Poll::Ready(Some(Err("the body is shorter than its content-length".into())));
        }

        self.wait_for(AwaitedParty::Replica);
        if let Some(frame) = &mut frame {
            self.buffer_frame(frame);
        }
        if is_last || frame.as_ref().is_none_or(Frame::is_trailers) {
            self.unread = None;
            if let Some((copy, bytes_max)) = self.copy.take()
                && self.read_bytes <= bytes_max
            {
                let _ = copy.send(self.buffered.clone());
            }
        }
        Poll::Ready(frame.map(Ok))
    }

    fn buffer_frame(&mut self, frame: &mut Frame<Bytes>) {
        if let Some(data) = frame.data_ref() {
            // Empty frames count too, so that their number is bounded.
            self.read_bytes += data.len().max(1);
            if self.read_bytes > self.buffered_bytes_max {
                (self.buffered, self.copy) = (Vec::new(), None);
            } else {
                self.buffered.push(data.clone());
            }
        } else if let Some(trailers) = frame.trailers_mut() {
            headers::strip_reserved(trailers);
            self.trailers = Some(trailers.clone());
        }
    }
}

/// One attempt at sending a [`ReplayableBody`].
#[derive(Debug)]
pub(crate) struct AttemptBody {
    source: ReplayableBody,
    attempt_number: u64,
    sent_frames: usize,
}

impl Body for AttemptBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        let this = self.get_mut();
        let Some(mut source) = this.source.lock() else { return Poll::Ready(None) };
        if source.latest_attempt != this.attempt_number {
            return Poll::Ready(Some(Err("superseded by a retry".into())));
        }

        let frame = match source.replay(this.sent_frames) {
            Some(frame) => Some(Ok(frame)),
            None => ready!(source.poll_client(context)),
        };
        this.sent_frames += 1;
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.source.lock().is_none_or(|source| {
            source.latest_attempt == self.attempt_number
                && source.unread.is_none()
                && source.replay(self.sent_frames).is_none()
        })
    }

    fn size_hint(&self) -> SizeHint {
        let Some(source) = self.source.lock() else { return SizeHint::with_exact(0) };
        // HTTP/1.1 has trailers only after a body of unknown length.
        if source.trailers.is_some() {
            return SizeHint::default();
        }

        let buffered: usize = source.buffered.iter().skip(self.sent_frames).map(Bytes::len).sum();
        let unread = source.unread.as_ref().map_or(Some(0), |unread| unread.size_hint().exact());
        unread.map(|unread| SizeHint::with_exact(unread + buffered as u64)).unwrap_or_default()
    }
}
