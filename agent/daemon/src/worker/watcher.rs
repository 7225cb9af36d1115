//! Who has new output, who has ended: one inotify instance, spread to whoever waits for a worker.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use runyard_runtime::WorkerDir;
use runyard_runtime::notify::{WorkerDirWatcher, WorkerNotification};
use tokio::sync::watch;

use crate::error::AgentError;
use crate::host::readable;

/// What is heard of one worker; the numbers only say that something is new.
#[derive(Debug)]
pub(crate) struct WorkerEvents {
    /// Its spool has grown.
    pub(crate) output: watch::Sender<u64>,
    /// Its status appeared, or its lock was let go.
    pub(crate) state: watch::Sender<u64>,
}

/// The notices of all workers.
#[derive(Debug)]
pub(crate) struct WorkerWatcher {
    watch: Mutex<WorkerDirWatcher>,
    fd: OwnedFd,
    by_uid: Mutex<BTreeMap<String, Arc<WorkerEvents>>>,
    /// The last worker could not be watched, and that was said.
    watch_failed: AtomicBool,
}

impl WorkerWatcher {
    pub(crate) fn new(root: &std::path::Path) -> Result<Self, AgentError> {
        let failed = || AgentError::io("watch the workers in", root);
        let watch = WorkerDirWatcher::new().map_err(failed())?;
        // The same instance: waiting on it needs no lock.
        let fd = watch.as_fd().try_clone_to_owned().map_err(failed())?;
        let watch_failed = AtomicBool::new(false);
        Ok(Self { watch: Mutex::new(watch), fd, by_uid: Mutex::default(), watch_failed })
    }

    /// The notices of a worker.
    pub(crate) fn subscribe(&self, uid: &str) -> Arc<WorkerEvents> {
        let mut by_uid = self.by_uid.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || WorkerEvents { output: watch::Sender::new(0), state: watch::Sender::new(0) };
        by_uid.entry(uid.to_owned()).or_insert_with(|| Arc::new(new())).clone()
    }

    pub(crate) fn forget(&self, uid: &str) {
        self.by_uid.lock().unwrap_or_else(PoisonError::into_inner).remove(uid);
    }

    /// Begins to watch a worker's folder. False: it can't, as when others have used up all watches. Everyone looks at a worker
    /// every few seconds whatever was heard, so that is no reason not to run it.
    pub(crate) fn watch(&self, worker: &WorkerDir) -> bool {
        let watched = self.watch.lock().unwrap_or_else(PoisonError::into_inner).worker(worker);
        let failed_before = self.watch_failed.swap(watched.is_err(), Ordering::Relaxed);
        if let (Err(error), false) = (&watched, failed_before) {
            tracing::warn!(%error, "workers can't be watched; their ends are noticed seconds later");
        }
        watched.is_ok()
    }

    /// Hands notices on until the agent stops.
    pub(crate) async fn run(&self) -> std::io::Result<()> {
        let ready = readable(self.fd.try_clone()?)?;
        loop {
            let mut guard = ready.readable().await?;
            // Cleared first: what comes while we read makes it ready again.
            guard.clear_ready();
            let notices = self.watch.lock().unwrap_or_else(PoisonError::into_inner).events()?;
            for notice in notices {
                self.dispatch(&notice);
            }
        }
    }

    fn dispatch(&self, notice: &WorkerNotification) {
        let more = |counter: &watch::Sender<u64>| counter.send_modify(|n| *n = n.wrapping_add(1));
        let by_uid = self.by_uid.lock().unwrap_or_else(PoisonError::into_inner);
        match notice {
            WorkerNotification::Output(uid) => {
                if let Some(events) = by_uid.get(uid) {
                    more(&events.output);
                }
            }
            WorkerNotification::State(uid) => {
                if let Some(events) = by_uid.get(uid) {
                    more(&events.state);
                }
            }
            WorkerNotification::All => by_uid.values().for_each(|events| {
                more(&events.output);
                more(&events.state);
            }),
        }
    }
}
