//! Short-lived helper threads that each run one job.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    thread::{self, JoinHandle},
};

/// A helper thread panicked. Reported so that its owner does not wait forever.
#[derive(Debug, thiserror::Error)]
#[error("thread {0} panicked; see the message above")]
pub(super) struct HelperPanicked(&'static str);

/// A background thread that writes to the peer's directory. Dropping this joins the thread, because
/// nothing may write there once the directory lock is released.
#[derive(Debug)]
pub(super) struct HelperThread(Option<JoinHandle<()>>);

impl HelperThread {
    /// Runs `work` on a new thread called `name`, then calls `on_done` with the result on the same
    /// thread.
    pub(super) fn spawn<T: 'static>(
        name: &'static str,
        work: impl FnOnce() -> T + Send + 'static,
        on_done: impl FnOnce(Result<T, HelperPanicked>) + Send + 'static,
    ) -> io::Result<Self> {
        let body =
            move || on_done(catch_unwind(AssertUnwindSafe(work)).map_err(|_| HelperPanicked(name)));
        let thread = thread::Builder::new().name(name.into()).spawn(body)?;
        Ok(Self(Some(thread)))
    }
}

impl Drop for HelperThread {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            // A panic in the work was already caught on the thread.
            let _ = thread.join();
        }
    }
}
