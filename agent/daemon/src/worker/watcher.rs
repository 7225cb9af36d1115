//! Watches workers for new output and state changes with one inotify instance, and notifies the
//! tasks that wait on each worker.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use runyard_runtime::WorkerDir;
use runyard_runtime::notify::{WorkerDirWatcher, WorkerNotification};
use tokio::sync::watch;

use crate::error::AgentError;
use crate::host::register_readable;

/// Change notifications for one worker. The counter values only signal that something changed.
#[derive(Debug)]
pub(crate) struct WorkerEvents {
    /// Incremented when the spool, which holds the worker's output, grows.
    pub(crate) output: watch::Sender<u64>,
    /// Incremented when the status file appears or the shim's lock is released.
    pub(crate) state: watch::Sender<u64>,
}

/// Dispatches inotify events to each worker's `WorkerEvents`.
#[derive(Debug)]
pub(crate) struct WorkerWatcher {
    watch: Mutex<WorkerDirWatcher>,
    fd: OwnedFd,
    by_name: Mutex<BTreeMap<String, Arc<WorkerEvents>>>,
    /// Whether the last attempt to add a watch failed; used to log only once.
    watch_failed: AtomicBool,
}

impl WorkerWatcher {
    pub(crate) fn new(root: &std::path::Path) -> Result<Self, AgentError> {
        let watch_error = || AgentError::io("watch the workers in", root);
        let watch = WorkerDirWatcher::new().map_err(watch_error())?;
        // Duplicate the inotify descriptor so that waiting on it needs no lock.
        let fd = watch.as_fd().try_clone_to_owned().map_err(watch_error())?;
        let watch_failed = AtomicBool::new(false);
        Ok(Self { watch: Mutex::new(watch), fd, by_name: Mutex::default(), watch_failed })
    }

    /// Returns the notifications for a worker, registering it if necessary.
    pub(crate) fn subscribe(&self, worker_name: &str) -> Arc<WorkerEvents> {
        let mut by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);
        let new = || WorkerEvents { output: watch::Sender::new(0), state: watch::Sender::new(0) };
        by_name.entry(worker_name.to_owned()).or_insert_with(|| Arc::new(new())).clone()
    }

    pub(crate) fn forget(&self, worker_name: &str) {
        self.by_name.lock().unwrap_or_else(PoisonError::into_inner).remove(worker_name);
    }

    /// Starts watching a worker's directory. Returns `false` on failure, for example if the inotify
    /// watches are exhausted. The worker can still run, since every waiter also polls every few
    /// seconds.
    pub(crate) fn watch(&self, worker: &WorkerDir) -> bool {
        let watched = self.watch.lock().unwrap_or_else(PoisonError::into_inner).watch(worker);
        let failed_before = self.watch_failed.swap(watched.is_err(), Ordering::Relaxed);
        if !failed_before && let Err(error) = &watched {
            tracing::warn!(%error, "failed to watch workers; exits will be detected a few seconds late");
        }
        watched.is_ok()
    }

    /// Dispatches notifications until the agent stops.
    pub(crate) async fn run(&self) -> std::io::Result<()> {
        let ready = register_readable(self.fd.try_clone()?)?;
        loop {
            let mut guard = ready.readable().await?;
            // Clear readiness first, so that events that arrive during the read set it again.
            guard.clear_ready();
            let notices = self.watch.lock().unwrap_or_else(PoisonError::into_inner).events()?;
            for notice in notices {
                self.dispatch(&notice);
            }
        }
    }

    fn dispatch(&self, notice: &WorkerNotification) {
        let notify = |counter: &watch::Sender<u64>| counter.send_modify(|n| *n = n.wrapping_add(1));
        let by_name = self.by_name.lock().unwrap_or_else(PoisonError::into_inner);

        match notice {
            WorkerNotification::NewOutput(worker_name) => {
                if let Some(events) = by_name.get(worker_name) {
                    notify(&events.output);
                }
            }
            WorkerNotification::StateChanged(worker_name) => {
                if let Some(events) = by_name.get(worker_name) {
                    notify(&events.state);
                }
            }
            WorkerNotification::EventsLost => by_name.values().for_each(|events| {
                notify(&events.output);
                notify(&events.state);
            }),
        }
    }
}
