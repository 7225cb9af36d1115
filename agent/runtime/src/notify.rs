//! Watches all of an agent's workers for new output and exits, using one inotify instance.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};

use crate::worker::WorkerDir;

/// A hint that a worker has changed. Check its directory for the actual state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkerNotification {
    /// The worker's spool has grown.
    Output(String),
    /// The worker's status file appeared, or its lock was released.
    State(String),
    /// The kernel dropped events, so every worker must be checked.
    All,
}

/// Watches worker directories. Its file descriptor is readable when notifications are pending, for
/// use with epoll or tokio's `AsyncFd`.
#[derive(Debug)]
pub struct WorkerDirWatcher {
    inotify: Inotify,
    /// For each watch, the worker's UID and whether the watch is on its spool.
    of: HashMap<WatchDescriptor, (String, bool)>,
}

impl WorkerDirWatcher {
    /// Creates an empty watcher. The default limit is 128 inotify instances per user, so share one
    /// watcher among all workers.
    pub fn new() -> io::Result<Self> {
        let flags = InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC;
        let inotify = Inotify::init(flags).map_err(|e| {
            io::Error::new(
                io::Error::from(e).kind(),
                format!(
                    "inotify: {e}; if the error is EMFILE, raise fs.inotify.max_user_instances"
                ),
            )
        })?;
        Ok(Self { inotify, of: HashMap::new() })
    }

    /// Watches a worker until its directory is removed.
    pub fn worker(&mut self, worker: &WorkerDir) -> io::Result<()> {
        let state = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_CLOSE_WRITE;
        let output = AddWatchFlags::IN_MODIFY | AddWatchFlags::IN_CREATE;
        let mut add = |path: &std::path::Path, flags, is_spool| -> io::Result<()> {
            let wd = self.inotify.add_watch(path, flags).map_err(|e| {
                let said = format!(
                    "inotify on {}: {e}; if the error is ENOSPC, raise fs.inotify.max_user_watches",
                    path.display()
                );
                io::Error::new(io::Error::from(e).kind(), said)
            })?;
            self.of.insert(wd, (worker.uid().to_string(), is_spool));
            Ok(())
        };
        add(worker.path(), state, false)?;
        add(&worker.path().join("spool"), output, true)
    }

    /// Returns the notifications since the last call, without consecutive duplicates. Never blocks.
    pub fn events(&mut self) -> io::Result<Vec<WorkerNotification>> {
        let mut notices = Vec::new();
        loop {
            let events = match self.inotify.read_events() {
                Ok(events) => events,
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => continue,
                Err(e) => return Err(e.into()),
            };
            for event in events {
                if event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW) {
                    notices.push(WorkerNotification::All);
                    continue;
                }
                if event.mask.contains(AddWatchFlags::IN_IGNORED) {
                    self.of.remove(&event.wd);
                    continue;
                }
                let Some((uid, is_spool)) = self.of.get(&event.wd) else { continue };
                let name = event.name.as_deref().and_then(|n| n.to_str()).unwrap_or_default();
                if *is_spool {
                    notices.push(WorkerNotification::Output(uid.clone()));
                } else if name == "status" || name == "lock" {
                    notices.push(WorkerNotification::State(uid.clone()));
                }
            }
        }
        notices.dedup();
        Ok(notices)
    }

    /// Blocks until notifications are pending or the timeout `patience` expires.
    pub fn wait(&self, patience: Duration) -> io::Result<()> {
        let ms = i32::try_from(patience.as_millis()).unwrap_or(i32::MAX).max(1);
        let timeout = PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(self.inotify.as_fd(), PollFlags::POLLIN)], timeout) {
            Ok(_) | Err(Errno::EINTR) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }
}

impl AsFd for WorkerDirWatcher {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.inotify.as_fd()
    }
}
