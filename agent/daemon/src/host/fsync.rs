//! Flushing a file or a whole file system to disk.

use std::fs::File;
use std::io;

/// What a sync is to write out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncScope {
    /// The file or folder that is given.
    One,
    /// All of its file system.
    All,
}

/// Makes what was written durable. Blocks.
pub type SyncFile = fn(&File, SyncScope) -> io::Result<()>;

/// As the kernel does it.
pub(crate) fn sync(file: &File, extent: SyncScope) -> io::Result<()> {
    match extent {
        SyncScope::One => file.sync_all(),
        SyncScope::All => Ok(nix::unistd::syncfs(file)?),
    }
}
