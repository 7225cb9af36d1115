//! The master side of a pseudo-terminal for an interactive command.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use nix::fcntl::OFlag;
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};

use crate::sys;

/// The master side of a pseudo-terminal, which takes the user's input and yields the command's
/// output. Reads and writes are non-blocking.
#[derive(Debug)]
pub struct PtyMaster(OwnedFd);

impl PtyMaster {
    /// Opens a new pseudo-terminal. Returns the master and the slave side, which is for the
    /// command.
    ///
    /// # Errors
    /// Fails if the host has no pseudo-terminals left.
    pub fn open(rows: u16, columns: u16) -> io::Result<(Self, OwnedFd)> {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK;
        let master = posix_openpt(flags)?;
        grantpt(&master)?;
        unlockpt(&master)?;

        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(OFlag::O_NOCTTY.bits());
        let slave = options.open(ptsname_r(&master)?)?;

        let terminal = Self(master.into());
        terminal.resize(rows, columns)?;
        Ok((terminal, slave.into()))
    }

    /// Sets the terminal's size in characters and notifies the command.
    ///
    /// # Errors
    /// Fails if the kernel rejects the request.
    pub fn resize(&self, rows: u16, columns: u16) -> io::Result<()> {
        sys::set_terminal_size(self.0.as_fd(), rows, columns)
    }

    /// Duplicates the master's descriptor.
    ///
    /// # Errors
    /// Fails if no file descriptor is available.
    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }
}

/// Returns the descriptor for reading and writing.
impl From<PtyMaster> for OwnedFd {
    fn from(terminal: PtyMaster) -> Self {
        terminal.0
    }
}
