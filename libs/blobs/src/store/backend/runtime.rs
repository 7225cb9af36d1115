//! Runs requests to a bucket for blocking callers.
//!
//! The requests have their own runtime, so they progress whichever threads are waiting for them,
//! and take no time from the coordinator's tasks.

use std::io;
use std::sync::mpsc::sync_channel;
use std::sync::{Condvar, Mutex, OnceLock, PoisonError};

use tokio::runtime::{Builder, Runtime};

use crate::store::StoreError;
use crate::store::blocking::run_blocking;

const THREADS_MAX: usize = 4;

/// Runs `request` and waits for its result. May be called from any thread.
pub(super) fn run_request<T: Send + 'static>(
    request: impl Future<Output = T> + Send + 'static,
) -> Result<T, StoreError> {
    static RUNTIME: OnceLock<io::Result<Runtime>> = OnceLock::new();
    let request_error = |reason: String| {
        StoreError::io("send a request to", "the bucket")(io::Error::other(reason))
    };

    let runtime = RUNTIME.get_or_init(|| {
        let threads =
            std::thread::available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX));
        Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("bucket")
            .enable_all()
            .build()
    });
    let runtime = runtime.as_ref().map_err(|error| request_error(error.to_string()))?;

    let (result_tx, result_rx) = sync_channel(1);
    runtime.spawn(async move { drop(result_tx.send(request.await)) });
    run_blocking(|| result_rx.recv()).map_err(|_| request_error("the request panicked".to_owned()))
}

/// Limits the memory that whole packs take on their way to or from a bucket.
#[derive(Debug)]
pub(super) struct MemoryBudget {
    total: u64,
    used: Mutex<u64>,
    freed: Condvar,
}

/// A part of a [`MemoryBudget`], which is given back on drop.
#[derive(Debug)]
pub(super) struct MemoryShare<'a> {
    budget: &'a MemoryBudget,
    bytes: u64,
}

impl MemoryBudget {
    pub(super) fn new(total: u64) -> Self {
        Self { total, used: Mutex::new(0), freed: Condvar::new() }
    }

    /// Waits until `bytes` are free, or the whole budget if that is less.
    pub(super) fn reserve(&self, bytes: u64) -> MemoryShare<'_> {
        let bytes = bytes.min(self.total);
        run_blocking(|| {
            let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
            let waited = self.freed.wait_while(used, |used| *used + bytes > self.total);
            *waited.unwrap_or_else(PoisonError::into_inner) += bytes;
        });
        MemoryShare { budget: self, bytes }
    }
}

impl Drop for MemoryShare<'_> {
    fn drop(&mut self) {
        *self.budget.used.lock().unwrap_or_else(PoisonError::into_inner) -= self.bytes;
        self.budget.freed.notify_all();
    }
}
