//! Reading from a disk that may take its time.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::block_in_place;

/// Lets what a thread of the runtime has to do otherwise go on elsewhere while this blocks. The folder may lie on a file server that
/// hangs, and then nobody but who needs its bytes may wait for it.
pub(super) fn run_blocking<T>(read: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => block_in_place(read),
        _ => read(),
    }
}
