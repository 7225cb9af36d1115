//! The system calls that only Linux has. Elsewhere each one answers as an old kernel would, so its
//! caller takes the portable path that it has for those.

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(not(target_os = "linux"))]
use portable as system;

pub use self::system::reflink_file;
pub(crate) use self::system::{open_beneath, start_writeback};

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "nix has no wrapper for the FICLONE ioctl and sync_file_range")]
mod linux {
    use std::fs::File;
    use std::io;
    use std::os::fd::{AsRawFd as _, OwnedFd};

    use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
    use nix::libc;
    use nix::sys::stat::Mode;

    /// Opens `path` below `dir` in one call. Fails if it passes through a symlink or leaves `dir`.
    pub(crate) fn open_beneath(
        dir: &OwnedFd,
        path: &str,
        flags: OFlag,
        mode: Mode,
    ) -> nix::Result<OwnedFd> {
        let resolve = ResolveFlag::RESOLVE_BENEATH
            | ResolveFlag::RESOLVE_NO_SYMLINKS
            | ResolveFlag::RESOLVE_NO_MAGICLINKS;
        openat2(dir, path, OpenHow::new().flags(flags).mode(mode).resolve(resolve))
    }

    /// Makes the empty file `to` a reflink (copy-on-write clone) of `from`. Requires file system
    /// support: XFS, Btrfs, bcachefs, or overlayfs on one of them.
    pub fn reflink_file(from: &File, to: &File) -> io::Result<()> {
        // SAFETY: both descriptors are open for the whole call, and FICLONE takes a descriptor by
        // value, so the kernel does not access this process's memory.
        let result = unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONE as _, from.as_raw_fd()) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Starts asynchronous writeback of `len` bytes at `offset`, so that the final fsync has less to
    /// do. This gives no durability guarantee, so errors are ignored.
    pub(crate) fn start_writeback(file: &File, offset: u64, len: u64) {
        let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else { return };
        // SAFETY: the descriptor is open for the whole call, and all arguments are passed by value,
        // so the kernel does not access this process's memory.
        let _ = unsafe {
            libc::sync_file_range(file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE)
        };
    }
}

#[cfg(not(target_os = "linux"))]
mod portable {
    use std::fs::File;
    use std::io;
    use std::os::fd::OwnedFd;

    use nix::errno::Errno;
    use nix::fcntl::OFlag;
    use nix::sys::stat::Mode;

    /// Always fails, so that the caller opens one component at a time.
    pub(crate) fn open_beneath(_: &OwnedFd, _: &str, _: OFlag, _: Mode) -> nix::Result<OwnedFd> {
        Err(Errno::ENOSYS)
    }

    /// Always fails, so that the caller copies.
    pub fn reflink_file(_from: &File, _to: &File) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Leaves all the work to the final fsync.
    pub(crate) fn start_writeback(_: &File, _offset: u64, _len: u64) {}
}
