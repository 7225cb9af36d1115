//! Wrappers for two system calls that nix lacks: reflinking a file and starting writeback.
#![expect(unsafe_code, reason = "nix has no wrapper for the FICLONE ioctl and sync_file_range")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

/// Makes the empty file `to` a reflink (copy-on-write clone) of `from`. Requires file system
/// support: XFS, Btrfs, bcachefs, or overlayfs on one of them.
pub fn reflink_file(from: &File, to: &File) -> io::Result<()> {
    // SAFETY: both descriptors are open for the whole call, and FICLONE takes a descriptor by
    // value, so the kernel does not access this process's memory.
    let result =
        unsafe { nix::libc::ioctl(to.as_raw_fd(), nix::libc::FICLONE as _, from.as_raw_fd()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Starts asynchronous writeback of `len` bytes at `offset`, so that the final fsync has less to
/// do. This gives no durability guarantee, so errors are ignored.
pub(crate) fn start_writeback(file: &File, offset: u64, len: u64) {
    let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else { return };
    // SAFETY: the descriptor is open for the whole call, and all arguments are passed by value, so
    // the kernel does not access this process's memory.
    let _ = unsafe {
        nix::libc::sync_file_range(file.as_raw_fd(), offset, len, nix::libc::SYNC_FILE_RANGE_WRITE)
    };
}
