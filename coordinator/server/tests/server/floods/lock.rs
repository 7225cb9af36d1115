//! A file lock that runs flood tests one at a time, whether they are threads or separate processes.

use std::fs::File;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};

/// Holds the lock until dropped. The kernel releases it if the process is killed.
pub(crate) struct Alone {
    _lock: Flock<File>,
}

impl Alone {
    /// Waits until no other flood test is running.
    pub(crate) async fn wait() -> Self {
        let take = || {
            let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("floods.lock");
            let file = File::options().write(true).create(true).truncate(false).open(path);
            Flock::lock(file.expect("a lock file"), FlockArg::LockExclusive).expect("locked")
        };
        Self { _lock: tokio::task::spawn_blocking(take).await.expect("no panic") }
    }
}
