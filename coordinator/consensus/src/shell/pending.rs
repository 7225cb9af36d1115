//! Callers that wait, each answered exactly once whatever happens.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use crate::{
    error::{ProposeError, ReadError},
    members::Members,
};

/// Called with the reply of a proposal, on one of consensus's threads or on one that steps the core: it must be quick and not
/// block.
pub type ProposeCallback<R> = Box<dyn FnOnce(Result<R, ProposeError>) + Send>;

/// Called when a change of membership is committed, with the members since. Like [`ProposeCallback`].
pub type ChangeCallback = Box<dyn FnOnce(Result<Members, ProposeError>) + Send>;

/// Called when a read may be served, with the index applied by then. Like [`ProposeCallback`].
pub type ReadCallback = Box<dyn FnOnce(Result<u64, ReadError>) + Send>;

/// Bounds what proposers have under way.
#[derive(Debug, Default)]
pub(super) struct InflightLimiter {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// A proposer that waits. Dropped unanswered, it is told that this peer stops.
pub(super) struct PendingProposal<R> {
    done: Option<ProposeCallback<R>>,
    inflight: Arc<InflightLimiter>,
    bytes: usize,
}

impl<R> PendingProposal<R> {
    /// Counts the proposal, or gives `done` back if there are too many.
    pub(super) fn admit(
        inflight: &Arc<InflightLimiter>,
        bytes: usize,
        (count_max, bytes_max): (usize, usize),
        done: ProposeCallback<R>,
    ) -> Result<Self, ProposeCallback<R>> {
        let count = inflight.count.fetch_add(1, Ordering::Relaxed) + 1;
        let sum = inflight.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // One proposal may always be under way, however large.
        if count > count_max || (count > 1 && sum > bytes_max) {
            inflight.release(bytes);
            return Err(done);
        }
        Ok(Self { done: Some(done), inflight: inflight.clone(), bytes })
    }

    pub(super) fn answer(mut self, result: Result<R, ProposeError>) {
        self.finish(result);
    }

    fn finish(&mut self, result: Result<R, ProposeError>) {
        if let Some(done) = self.done.take() {
            // Before the caller hears of it: its next proposal finds the place free.
            self.inflight.release(self.bytes);
            done(result);
        }
    }
}

impl<R> Drop for PendingProposal<R> {
    fn drop(&mut self) {
        self.finish(Err(ProposeError::Stopped));
    }
}

impl InflightLimiter {
    fn release(&self, bytes: usize) {
        self.count.fetch_sub(1, Ordering::Relaxed);
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

type ResultCallback<T, E> = Box<dyn FnOnce(Result<T, E>) + Send>;

/// Somebody who waits. Dropped unanswered, he is told that this peer stops.
pub(super) struct PendingResponse<T, E: StoppedError>(Option<ResultCallback<T, E>>);

/// Waits for a read.
pub(super) type PendingRead = PendingResponse<u64, ReadError>;
/// Waits for a change of membership.
pub(super) type PendingChange = PendingResponse<Members, ProposeError>;

/// The answer of a peer that stops.
pub(super) trait StoppedError {
    const STOPPED: Self;
}

impl StoppedError for ReadError {
    const STOPPED: Self = Self::Stopped;
}

impl StoppedError for ProposeError {
    const STOPPED: Self = Self::Stopped;
}

impl<T, E: StoppedError> PendingResponse<T, E> {
    pub(super) fn new(done: ResultCallback<T, E>) -> Self {
        Self(Some(done))
    }

    pub(super) fn answer(mut self, result: Result<T, E>) {
        self.finish(result);
    }

    fn finish(&mut self, result: Result<T, E>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl<T, E: StoppedError> Drop for PendingResponse<T, E> {
    fn drop(&mut self) {
        self.finish(Err(E::STOPPED));
    }
}
