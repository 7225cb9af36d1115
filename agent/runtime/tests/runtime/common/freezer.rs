//! A v1 freezer cgroup, in which all signals stay pending, including SIGKILL.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use runyard_testkit::{scaled_timeout, wait_for};

/// A freezer cgroup. On drop it is thawed, which delivers the pending signals, and removed.
pub(crate) struct Freezer(pub(crate) PathBuf);

impl Freezer {
    /// Creates a cgroup under the freezer cgroup `below`. Returns `None` if that is not possible.
    pub(crate) fn make(below: &Path, name: &str) -> Option<Self> {
        let dir = below.join(format!("{name}-{}", std::process::id()));
        std::fs::create_dir(&dir).ok()?;
        Some(Self(dir))
    }

    /// Sets the state to `FROZEN` or `THAWED`, and waits until it takes effect.
    pub(crate) fn set(&self, state: &str) {
        let file = self.0.join("freezer.state");
        std::fs::write(&file, state).expect("written");
        wait_for(state, Duration::from_secs(60), || {
            let current = std::fs::read_to_string(&file).expect("readable");
            if current.trim() == state {
                return Ok(());
            }
            // The kernel stays at FREEZING if one process waits for another that is frozen already.
            std::fs::write(&file, "THAWED")
                .and_then(|()| std::fs::write(&file, state))
                .expect("written");
            Err(current)
        });
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        let _ = std::fs::write(self.0.join("freezer.state"), "THAWED");
        let end = Instant::now() + scaled_timeout(Duration::from_secs(5));
        while std::fs::remove_dir(&self.0).is_err() && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
