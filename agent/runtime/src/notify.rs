//! Watches all of an agent's workers for new output and exits, using one inotify instance.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};

use crate::worker::WorkerDir;

/// A hint that the worker with this unique ID has changed. Check its directory for the actual state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerNotification {
    /// The worker's spool has grown.
    NewOutput(String),
    /// The worker's status file appeared, or its lock was released.
    StateChanged(String),
    /// The kernel dropped events, so every worker must be checked.
    EventsLost,
}

/// Watches worker directories. Its file descriptor is readable when notifications are pending, for
/// use with epoll or tokio's `AsyncFd`.
#[derive(Debug)]
pub struct WorkerDirWatcher {
    inotify: Inotify,
    /// For each watch, the worker's unique ID and whether the watch is on its spool.
    watches: HashMap<WatchDescriptor, (String, bool)>,
}

impl WorkerDirWatcher {
    /// Creates an empty watcher. The default limit is 128 inotify instances per user, so share one
    /// watcher among all workers.
    pub fn new() -> io::Result<Self> {
        let flags = InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC;
        let inotify = Inotify::init(flags).map_err(|errno| {
            io::Error::new(
                io::Error::from(errno).kind(),
                format!(
                    "inotify: {errno}; if the error is EMFILE, raise fs.inotify.max_user_instances"
                ),
            )
        })?;
        Ok(Self { inotify, watches: HashMap::new() })
    }

    /// Watches a worker until its directory is removed.
    pub fn watch(&mut self, worker: &WorkerDir) -> io::Result<()> {
        let state_flags = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_CLOSE_WRITE;
        let output_flags = AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE;
        let mut add = |path: &std::path::Path, flags, is_spool| -> io::Result<()> {
            let descriptor = self.inotify.add_watch(path, flags).map_err(|errno| {
                let message = format!(
                    "inotify on {}: {errno}; if the error is ENOSPC, raise fs.inotify.max_user_watches",
                    path.display()
                );
                io::Error::new(io::Error::from(errno).kind(), message)
            })?;
            self.watches.insert(descriptor, (worker.uid().to_string(), is_spool));
            Ok(())
        };

        add(worker.path(), state_flags, /* is_spool */ false)?;
        add(&worker.path().join("spool"), output_flags, /* is_spool */ true)
    }

    /// Returns the notifications since the last call, without consecutive duplicates. Never blocks.
    pub fn events(&mut self) -> io::Result<Vec<WorkerNotification>> {
        let mut notifications = Vec::new();
        loop {
            let events = match self.inotify.read_events() {
                Ok(events) => events,
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => continue,
                Err(errno) => return Err(errno.into()),
            };

            for event in events {
                if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                    notifications.push(WorkerNotification::EventsLost);
                    continue;
                }
                if event.mask.contains(AddWatchFlags::IN_IGNORED) {
                    self.watches.remove(&event.wd);
                    continue;
                }

                let Some((uid, is_spool)) = self.watches.get(&event.wd) else { continue };
                let name = event.name.as_deref().and_then(|name| name.to_str()).unwrap_or_default();
                if *is_spool {
                    notifications.push(WorkerNotification::NewOutput(uid.clone()));
                } else if name == "status" || name == "lock" {
                    notifications.push(WorkerNotification::StateChanged(uid.clone()));
                }
            }
        }

        notifications.dedup();
        Ok(notifications)
    }

    /// Blocks until notifications are pending or `timeout` expires.
    pub fn wait(&self, timeout: Duration) -> io::Result<()> {
        let ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX).max(1);
        let timeout = PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(self.inotify.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(errno) => Err(errno.into()),
        }
    }
}

impl AsFd for WorkerDirWatcher {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }
}
