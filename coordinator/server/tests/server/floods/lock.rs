//! One flood at a time, whether the tests are threads of one process or processes of their own.

use std::fs::File;
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};

/// While this lives, no other flood begins. The kernel gives it back for one that was killed.
pub(crate) struct Alone {
    _lock: Flock<File>,
}

impl Alone {
    /// Waits until no other flood is under way.
    pub(crate) async fn wait() -> Self {
        let take = || {
            let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("floods.lock");
            let file = File::options().write(true).create(true).truncate(false).open(path);
            Flock::lock(file.expect("a lock file"), FlockArg::LockExclusive).expect("locked")
        };
        Self { _lock: tokio::task::spawn_blocking(take).await.expect("no panic") }
    }
}
