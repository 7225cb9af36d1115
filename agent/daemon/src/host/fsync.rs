//! Flushes a file (fsync) or a whole file system (syncfs) to disk.

use std::fs::File;
use std::io;

/// The extent of a sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyncScope {
    /// Only the given file or directory (fsync).
    File,
    /// The whole file system that contains it (syncfs).
    FileSystem,
}

/// A function that makes written data durable. Blocks.
pub type SyncFile = fn(&File, SyncScope) -> io::Result<()>;

/// The default `SyncFile`, which calls fsync or syncfs.
pub(crate) fn sync(file: &File, scope: SyncScope) -> io::Result<()> {
    match scope {
        SyncScope::File => file.sync_all(),
        SyncScope::FileSystem => Ok(nix::unistd::syncfs(file)?),
    }
}
