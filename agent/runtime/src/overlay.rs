//! An overlay mount that covers a workspace, so that its placeholder files show their shared content.
//!
//! The workspace itself is the upper layer and has every directory and name. The stage's writes
//! therefore land where they would without the overlay, and it can rename and link anything.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};

/// The directories of a workspace's overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkspaceOverlay {
    /// The upper layer, which is also the mount point.
    pub workspace: PathBuf,
    /// The lower layer, with the files that the placeholders refer to.
    pub lower: PathBuf,
    /// An empty directory for the kernel's temporary files.
    pub scratch: PathBuf,
}

impl WorkspaceOverlay {
    /// Returns the mount's options. Fails if they cannot express one of the paths.
    pub(crate) fn options(&self) -> io::Result<String> {
        let text = |path: &Path| {
            let is_special = |byte: &u8| b",:\\\"".contains(byte) || byte.is_ascii_control();
            let is_plain = !path.as_os_str().as_bytes().iter().any(is_special);
            path.to_str().filter(|_| is_plain).map(str::to_owned).ok_or_else(|| {
                io::Error::other(format!(
                    "{path:?} has a character that mount options do not allow"
                ))
            })
        };

        let (lower, upper, scratch) =
            (text(&self.lower)?, text(&self.workspace)?, text(&self.scratch)?);
        Ok(format!(
            "lowerdir={lower},upperdir={upper},workdir={scratch},metacopy=on,redirect_dir=on,index=off"
        ))
    }

    /// Mounts the overlay in this thread's mount namespace, which must not be the host's.
    pub(crate) fn mount(&self, flags: MsFlags) -> io::Result<()> {
        let options = self.options()?;
        Ok(mount(Some("overlay"), &self.workspace, Some("overlay"), flags, Some(options.as_str()))?)
    }

    /// Reads a file of the workspace as a stage would see it. Requires root.
    pub fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let read_mounted = || {
            unshare(CloneFlags::CLONE_NEWNS)?;
            let unused = None::<&str>;
            mount(unused, "/", unused, MsFlags::MS_REC | MsFlags::MS_SLAVE, unused)?;
            // Unmounting a writable overlay would sync the whole disk.
            self.mount(MsFlags::MS_RDONLY)?;

            let content = std::fs::read(file);
            umount2(&self.workspace, MntFlags::MNT_DETACH)?;
            content
        };

        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("overlay".into());
            let thread = thread.spawn_scoped(scope, read_mounted)?;
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }
}
