//! Limits how many of the async runtime's threads wait for a bucket.
//!
//! The runtime has at most 512 threads for blocking work. If a hung bucket held them all, work that
//! does not need the store would stop too.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::Handle;

use crate::store::StoreError;

pub(in crate::store) const WAITING_THREADS_MAX: usize = 256;

thread_local! {
    static IS_COUNTED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug, Default)]
pub(super) struct WaitingThreads(AtomicUsize);

/// Counts the current thread as waiting until it is dropped, which must happen on that thread.
#[derive(Debug, Default)]
pub(in crate::store) struct WaitPermit<'a>(Option<&'a WaitingThreads>);

impl WaitingThreads {
    /// Fails if too many threads are waiting. A thread that has a permit always gets another.
    pub(super) fn admit(&self) -> Result<WaitPermit<'_>, StoreError> {
        if IS_COUNTED.get() || Handle::try_current().is_err() {
            return Ok(WaitPermit(None));
        }

        let permit = WaitPermit(Some(self));
        IS_COUNTED.set(true);
        let waiting = self.0.fetch_add(1, Ordering::Relaxed);
        if waiting < WAITING_THREADS_MAX { Ok(permit) } else { Err(StoreError::Overloaded) }
    }
}

impl Drop for WaitPermit<'_> {
    fn drop(&mut self) {
        if let Some(threads) = self.0 {
            threads.0.fetch_sub(1, Ordering::Relaxed);
            IS_COUNTED.set(false);
        }
    }
}
