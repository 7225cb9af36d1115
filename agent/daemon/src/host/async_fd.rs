//! A descriptor on which tokio can wait.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Waits on `fd` for something to read.
pub(crate) fn readable(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    ready(fd, Interest::READABLE)
}

/// Waits on `fd` for what is of interest.
#[expect(unsafe_code, reason = "tokio asks for a promise that the type already keeps")]
pub(crate) fn ready(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an `OwnedFd` is open and stays the same until it is dropped, and `AsyncFd` owns it;
    // nobody replaces or closes it before.
    let registered = unsafe { AsyncFd::register_with_interest(fd, interest) };
    registered.map_err(io::Error::from)
}
