//! Pending requests, whose callbacks are always called exactly once.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use crate::{
    error::{ProposeError, ReadError},
    members::Members,
};

/// Receives the result of a proposal. Runs on a consensus thread or on a thread that steps the
/// core, so it must be quick and must not block.
pub type ProposeCallback<R> = Box<dyn FnOnce(Result<R, ProposeError>) + Send>;

/// Receives the new membership once a change is committed. Has the same constraints as
/// [`ProposeCallback`].
pub type ChangeCallback = Box<dyn FnOnce(Result<Members, ProposeError>) + Send>;

/// Receives the applied index once a read may be served. Has the same constraints as
/// [`ProposeCallback`].
pub type ReadCallback = Box<dyn FnOnce(Result<u64, ReadError>) + Send>;

/// Limits the number and total size of in-flight proposals (backpressure).
#[derive(Debug, Default)]
pub(super) struct InflightLimiter {
    count: AtomicUsize,
    bytes: AtomicUsize,
}

/// A proposal waiting for its result. If dropped, it completes with `Stopped`.
pub(super) struct PendingProposal<R> {
    callback: Option<ProposeCallback<R>>,
    inflight: Arc<InflightLimiter>,
    bytes: usize,
}

impl<R> PendingProposal<R> {
    /// Counts the proposal against the limits. Returns `callback` as the error if they would be
    /// exceeded.
    pub(super) fn admit(
        inflight: &Arc<InflightLimiter>,
        bytes: usize,
        count_max: usize,
        bytes_max: usize,
        callback: ProposeCallback<R>,
    ) -> Result<Self, ProposeCallback<R>> {
        let count = inflight.count.fetch_add(1, Ordering::Relaxed) + 1;
        let total_bytes = inflight.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        // A single proposal is always admitted, whatever its size.
        if count > count_max || (count > 1 && total_bytes > bytes_max) {
            inflight.release(bytes);
            return Err(callback);
        }
        Ok(Self { callback: Some(callback), inflight: inflight.clone(), bytes })
    }

    pub(super) fn complete(mut self, result: Result<R, ProposeError>) {
        self.finish(result);
    }

    fn finish(&mut self, result: Result<R, ProposeError>) {
        if let Some(callback) = self.callback.take() {
            // Release before the callback, so that the caller's next proposal finds the slot free.
            self.inflight.release(self.bytes);
            callback(result);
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

/// A request waiting for its result. If dropped, it completes with `Stopped`.
pub(super) struct PendingResponse<T, E: StoppedError>(Option<ResultCallback<T, E>>);

pub(super) type PendingRead = PendingResponse<u64, ReadError>;
/// A pending membership change.
pub(super) type PendingChange = PendingResponse<Members, ProposeError>;

/// An error type with a value for a peer that is shutting down.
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
    pub(super) fn new(callback: ResultCallback<T, E>) -> Self {
        Self(Some(callback))
    }

    pub(super) fn complete(mut self, result: Result<T, E>) {
        self.finish(result);
    }

    fn finish(&mut self, result: Result<T, E>) {
        if let Some(callback) = self.0.take() {
            callback(result);
        }
    }
}

impl<T, E: StoppedError> Drop for PendingResponse<T, E> {
    fn drop(&mut self) {
        self.finish(Err(E::STOPPED));
    }
}
