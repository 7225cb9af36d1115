//! Network namespaces without a name: the kernel takes one away with the last descriptor and process that has it.

use std::fs::File;
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::sched::{CloneFlags, setns, unshare};

#[derive(Debug)]
pub(super) struct NetNamespace(File);

/// Takes the thread back to where it was.
struct NamespaceGuard(NetNamespace);

impl Drop for NamespaceGuard {
    fn drop(&mut self) {
        self.0.enter();
    }
}

impl NetNamespace {
    /// A new and empty one.
    pub(super) fn create() -> Result<Self, Errno> {
        let _back = NamespaceGuard(Self::current());
        unshare(CloneFlags::CLONE_NEWNET)?;
        Ok(Self::current())
    }

    /// That of this thread; the process's may be another one.
    fn current() -> Self {
        Self(File::open("/proc/thread-self/ns/net").expect("each thread has one"))
    }

    /// Takes this thread there, and whatever it starts from now on.
    pub(super) fn enter(&self) {
        setns(&self.0, CloneFlags::CLONE_NEWNET).expect("it is held open, and this is root");
    }

    /// Does something there. What is started meanwhile stays there.
    pub(super) fn within<T>(&self, body: impl FnOnce() -> T) -> T {
        let _back = NamespaceGuard(Self::current());
        self.enter();
        body()
    }

    /// Where programs find it that this process starts.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
