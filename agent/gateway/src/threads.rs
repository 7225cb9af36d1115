//! The threads that serve client connections.
//!
//! Each has a single-threaded runtime. A request and its connection to the replica stay on one
//! thread, because waking another thread costs about as much as forwarding the request.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// Maximum number of threads. The host's other cores are left to the models.
pub(crate) const THREADS_MAX: usize = 8;
/// Tokio makes a system call whenever a new timer is the earliest. A permanent timer with this
/// period keeps the timeouts of requests from being the earliest.
const EARLIEST_TIMER: Duration = Duration::from_secs(2);

thread_local! {
    static INDEX: Cell<usize> = const { Cell::new(0) };
}

/// Returns the index of the current thread, which is below [`THREADS_MAX`].
pub(crate) fn current_index() -> usize {
    INDEX.get()
}

/// Starts one thread per core and returns their runtimes. Cancelling `exit` aborts their tasks.
pub(crate) fn start(exit: &CancellationToken) -> io::Result<Vec<Handle>> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    (0..cores.min(THREADS_MAX)).map(|index| start_thread(index, exit.clone())).collect()
}

fn start_thread(index: usize, exit: CancellationToken) -> io::Result<Handle> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    // The thread builds its runtime, because async code must not drop one if the spawn fails.
    std::thread::Builder::new().name(format!("gateway-{index}")).spawn(move || {
        INDEX.set(index);
        let runtime = match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return drop(sender.send(Err(error))),
        };
        let _ = sender.send(Ok(runtime.handle().clone()));
        runtime.block_on(async {
            while tokio::time::timeout(EARLIEST_TIMER, exit.cancelled()).await.is_err() {}
        });
    })?;
    receiver.recv().map_err(io::Error::other)?
}
