//! Keeps an outage of the store from being mistaken for a fact about its contents.
//!
//! A decision may read the store in many places, and each may turn an error into "not found" or
//! into a failed task. The caller therefore discards the whole decision, and makes it again later.

use std::cell::Cell;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::StoreError;

/// Minimum interval between warnings. Every waiting task meets the same error every second.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

thread_local! {
    /// Whether the current [`unless_unavailable`] call has met a transient error. `None` outside of
    /// such a call.
    static HAS_FAILED: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Restores the state of the enclosing call on drop, which inherits this call's failure.
struct EnclosingCall(Option<bool>);

impl Drop for EnclosingCall {
    fn drop(&mut self) {
        HAS_FAILED.set(self.0.map(|has_failed| has_failed || HAS_FAILED.get() == Some(true)));
    }
}

/// Runs `decide`, and returns its result unless one of the reads that it made on this thread failed
/// with a [transient](StoreError::is_transient) error, whatever `decide` made of that error.
pub fn unless_unavailable<T>(decide: impl FnOnce() -> T) -> Option<T> {
    let _enclosing = EnclosingCall(HAS_FAILED.replace(Some(false)));
    let decision = decide();
    (HAS_FAILED.get() == Some(false)).then_some(decision)
}

/// Reports a transient error to the enclosing [`unless_unavailable`], if there is one.
pub(super) fn note_if_transient(error: &StoreError) {
    if error.is_transient() && HAS_FAILED.get().is_some() {
        HAS_FAILED.set(Some(true));
        // A read that is still running in the background is no outage.
        if !error.is_pending() {
            warn_of_outage(error);
        }
    }
}

pub(super) fn warn_of_outage(error: &StoreError) {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock().unwrap_or_else(PoisonError::into_inner);
    if warned_at.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
        *warned_at = Some(Instant::now());
        drop(warned_at);
        let error = error as &dyn std::error::Error;
        tracing::warn!(error, "work is waiting for the blob store; will retry");
    }
}
