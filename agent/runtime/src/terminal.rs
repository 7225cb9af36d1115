//! A terminal for a command, as seen from the other side.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use nix::fcntl::OFlag;
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};

use crate::sys;

/// The side of a terminal where what is typed goes in and what is shown comes out. Neither blocks.
#[derive(Debug)]
pub struct PtyMaster(OwnedFd);

impl PtyMaster {
    /// A new one, and the side that is a program's.
    ///
    /// # Errors
    /// The host has no more.
    pub fn open(rows: u16, columns: u16) -> io::Result<(Self, OwnedFd)> {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let ours = posix_openpt(flags)?;
        grantpt(&ours)?;
        unlockpt(&ours)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlag::O_NOCTTY.bits());
        let theirs = options.open(ptsname_r(&ours)?)?;
        let terminal = Self(ours.into());
        terminal.resize(rows, columns)?;
        Ok((terminal, theirs.into()))
    }

    /// Gives it another size, in characters; the program is told.
    ///
    /// # Errors
    /// The kernel's.
    pub fn resize(&self, rows: u16, columns: u16) -> io::Result<()> {
        sys::set_size(self.0.as_fd(), rows, columns)
    }

    /// The same side once more.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }
}

/// What it is read and written by.
impl From<PtyMaster> for OwnedFd {
    fn from(terminal: PtyMaster) -> Self {
        terminal.0
    }
}
