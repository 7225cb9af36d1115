//! The file system abstraction used by the WAL and snapshots. Production uses [`OsDisk`], and tests
//! use the fault-injecting [`SimDisk`](crate::sim::SimDisk).

mod os;

use std::{fmt, io, path::Path};

pub use os::OsDisk;

/// The file system operations that consensus needs.
///
/// Durability follows strict POSIX rules: a file's contents are durable after [`DiskFile::sync`],
/// its name is durable after [`Disk::sync_dir`] on its directory, and neither implies the other.
pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Creates `dir` and its parents, accessible only to their owner. Succeeds if it already
    /// exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks the directory until the guard is dropped. The lock is also released if the process
    /// dies for any reason.
    fn lock(&self, dir: &Path) -> Result<Box<dyn DirLock>, LockError>;
    /// Creates an empty file, truncating any existing file at `path`.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Renames a file within its directory, replacing any existing file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Returns the sorted names of the files in `dir`. Fails with `NotFound` if the directory does
    /// not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Makes creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// An open file. Dropping it closes the file without syncing.
pub trait DiskFile: fmt::Debug + Send + Sync {
    /// Returns the file's size in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` from `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`, growing the file if needed.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes the file's contents durable (fsync). After an error, the state of everything written
    /// since the last successful sync is unknown. A successful retry proves nothing, so the caller
    /// must stop.
    fn sync(&self) -> io::Result<()>;
    /// Fills the file with `bytes` zeros, so that later writes change no metadata. Fails with
    /// `StorageFull` if there is not enough free space.
    fn preallocate(&self, bytes: u64) -> io::Result<()>;
}

/// A guard that holds the lock on a directory.
pub trait DirLock: fmt::Debug + Send + Sync {}

/// An error from locking a directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// A running process holds the lock.
    #[error("it is in use by process {pid}", pid = pid.map_or("(unknown)".into(), |p| p.to_string()))]
    Held {
        /// The PID in the lock file, if it could be read.
        pid: Option<u32>,
    },
    /// The lock file could not be created or locked.
    #[error("failed to create or lock the lock file")]
    Io(#[source] io::Error),
}

/// Reads a whole file.
pub(crate) fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; size];
    file.read_at(0, &mut bytes)?;
    Ok(bytes)
}
