//! Runs potentially slow disk reads without stalling the async runtime.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

/// Runs `read`, first handing this worker thread's other tasks to another thread. The store may be
/// on a file server that hangs, and only the requests that need its data should then wait.
pub(super) fn run_blocking<T>(read: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(read),
        _ => read(),
    }
}
