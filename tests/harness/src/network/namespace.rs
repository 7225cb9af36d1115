//! Anonymous network namespaces. The kernel removes one when its last descriptor and process are
//! gone.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

#[derive(Debug)]
pub(super) struct NetNamespace(File);

/// Returns the thread to its previous namespace on drop.
struct NamespaceGuard(NetNamespace);

impl Drop for NamespaceGuard {
    fn drop(&mut self) {
        self.0.enter();
    }
}

impl NetNamespace {
    /// Creates an empty namespace.
    pub(super) fn create() -> Result<Self, Errno> {
        let previous = Self::current();
        unshare(CloneFlags::CLONE_NEWNET)?;

        // Not earlier: without root, returning would fail too.
        let _back = NamespaceGuard(previous);
        Ok(Self::current())
    }

    /// Returns this thread's namespace, which may differ from the process's.
    fn current() -> Self {
        Self(File::open("/proc/thread-self/ns/net").expect("each thread has one"))
    }

    /// Moves this thread, and everything it starts from now on, into the namespace.
    pub(super) fn enter(&self) {
        setns(&self.0, CloneFlags::CLONE_NEWNET).expect("it is held open, and this is root");
    }

    /// Runs `body` in the namespace. Processes that it starts stay there.
    pub(super) fn within<T>(&self, body: impl FnOnce() -> T) -> T {
        let _back = NamespaceGuard(Self::current());
        self.enter();
        body()
    }

    /// Returns a path by which child processes can refer to the namespace.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
