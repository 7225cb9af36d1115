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
                // A preparation would take the stop for its task's cancellation, and report that.
                biased;
                () = stop.cancelled() => {}
                () = work => {}
            }
        });

        let _runtime = runtime.enter();
        drop(task::spawn(name, work));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stop_drops_a_task_before_it_can_react() {
        let (stop, tracker) = (CancellationToken::new(), TaskTracker::new());
        let tasks =
            TaskSpawner { stop, tracker, io: Handle::current(), control: Handle::current() };
        let reaction = CancellationToken::new();
        for _ in 0..32 {
            let (cancel, reaction) = (tasks.stop.child_token(), reaction.clone());
            tasks.spawn("prepare", async move {
                cancel.cancelled().await;
                reaction.cancel();
            });
        }

        tasks.stop.cancel();
        tasks.tracker.close();
        tasks.tracker.wait().await;
        assert!(!reaction.is_cancelled());
    }
}
