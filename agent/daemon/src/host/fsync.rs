//! Flushing a file or a whole file system to disk.

use std::fs::File;
use std::io;

/// What a sync is to write out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Extent {
    /// The file or folder that is given.
    One,
    /// All of its file system.
    All,
}

/// Makes what was written durable. Blocks.
pub type SyncFile = fn(&File, Extent) -> io::Result<()>;

/// As the kernel does it.
pub(crate) fn sync(file: &File, extent: Extent) -> io::Result<()> {
    match extent {
        Extent::One => file.sync_all(),
        Extent::All => Ok(nix::unistd::syncfs(file)?),
    }
}
