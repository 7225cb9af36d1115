//! Spawns the agent's background tasks, and provides the thread that most of them run on.

mod control_thread;

use std::future::Future;
use std::io;

use runyard_transport::task;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub(crate) use control_thread::LoopWatchdog;

/// Spawns tasks that are cancelled when the agent stops.
#[derive(Debug, Clone)]
pub(crate) struct TaskSpawner {
    /// Cancels all tasks.
    pub(crate) stop: CancellationToken,
    /// Lets the shutdown wait for all tasks.
    pub(crate) tracker: TaskTracker,
    /// The multi-threaded runtime, which serves connections and moves data.
    io: Handle,
    /// The runtime of the [`control_thread`], which does everything else.
    control: Handle,
}

impl TaskSpawner {
    /// Starts the control thread and returns its watchdog too. I/O tasks run on the caller's runtime.
    pub(crate) fn start(stop: CancellationToken) -> io::Result<(Self, LoopWatchdog)> {
        let tracker = TaskTracker::new();
        let (control, watchdog) = control_thread::start(&stop, &tracker)?;
        Ok((Self { stop, tracker, io: Handle::current(), control }, watchdog))
    }

    /// Runs a task on the control thread.
    pub(crate) fn spawn<F>(&self, name: &'static str, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_on(&self.control, name, work);
    }

    /// Runs a task that may transfer a lot of data, on the multi-threaded runtime.
    pub(crate) fn spawn_io<F>(&self, name: &'static str, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_on(&self.io, name, work);
    }

    fn spawn_on<F>(&self, runtime: &Handle, name: &'static str, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = self.stop.clone();
        // Otherwise the block below would hold a large future twice, and each wrapper would copy it.
        let work = Box::pin(work);
        let work = self.tracker.track_future(async move {
            // Cancel-safe: the next agent process redoes any work interrupted by the stop.
            tokio::select! {
                () = work => {}
                () = stop.cancelled() => {}
            }
        });

        let _runtime = runtime.enter();
        drop(task::spawn(name, work));
    }
}
