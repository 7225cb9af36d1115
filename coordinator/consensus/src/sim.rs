//! A simulated disk with fault injection: lost writes, torn writes, I/O errors and corruption.
//!
//! It uses no clock or randomness, so the same calls and crash mode produce the same bytes.
//! Unsynced writes are tracked separately from durable data. [`SimDisk::crash`] decides, down to
//! the sector, which of them survive a power failure, and [`SimDisk::fail`] makes one operation
//! fail. A `kill -9` without a power failure corresponds to [`CrashMode::KeepAll`].

mod crash;
mod file_system;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
};

pub use crash::CrashMode;
use file_system::{NameOp, SimFileSystem};

use crate::disk::{DirLock, Disk, DiskFile, LockError};

/// A fault injected in place of one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskFault {
    /// The power fails: this and all later operations fail without effect.
    PowerCut,
    /// The operation fails with an I/O error. For a sync, the preceding writes stay readable but
    /// never become durable. As on Linux, the next sync succeeds without saving them.
    Io,
    /// The operation fails with `StorageFull`.
    NoSpace,
}

/// A simulated disk. Clones share the same contents.
#[derive(Debug, Clone, Default)]
pub struct SimDisk(Arc<Mutex<SimFileSystem>>);

impl SimDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of mutating operations so far (creations, writes, syncs, renames and
    /// removals), which is also the number of the next one.
    pub fn operations(&self) -> u64 {
        self.fs().operations
    }

    /// Makes the operation with number `operation` fail.
    pub fn fail(&self, operation: u64, fault: DiskFault) {
        self.fs().faults.insert(operation, fault);
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.fs().capacity = bytes;
    }

    /// Returns the total size of all files, in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.fs().used_bytes()
    }

    /// Returns the number of unsynced bytes and unsynced sectors.
    pub fn unsynced(&self) -> (usize, usize) {
        self.fs().unsynced()
    }

    /// Returns a copy of the disk as it would be after a power failure. This disk is unchanged, so
    /// many crash modes can be tried on one history.
    #[must_use]
    pub fn crash(&self, mode: &CrashMode) -> Self {
        Self(Arc::new(Mutex::new(crash::simulate_crash(&self.fs(), mode))))
    }

    /// Returns all files with their sizes in bytes, sorted by name.
    pub fn files(&self) -> Vec<(PathBuf, usize)> {
        let fs = self.fs();
        fs.names.iter().map(|(name, id)| (name.clone(), fs.files[id].current.len())).collect()
    }

    /// Returns the contents of a file.
    pub fn bytes(&self, path: &Path) -> io::Result<Vec<u8>> {
        let fs = self.fs();
        let id = fs.file_id(path)?;
        Ok(fs.files[&id].current.clone())
    }

    /// Replaces a file's contents directly, to simulate corruption or a manual edit.
    pub fn overwrite(&self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        let mut fs = self.fs();
        let id = fs.file_id(path)?;
        let file = fs.files.get_mut(&id).expect("every directory entry refers to a file");
        file.durable.clone_from(&bytes);
        file.current = bytes;
        file.pending.clear();
        Ok(())
    }

    /// Flips one bit of a file.
    pub fn flip_bit(&self, path: &Path, byte: usize, bit: u8) -> io::Result<()> {
        let mut bytes = self.bytes(path)?;
        let target = bytes.get_mut(byte).ok_or(io::ErrorKind::UnexpectedEof)?;
        *target ^= 1 << (bit % 8);
        self.overwrite(path, bytes)
    }

    fn fs(&self) -> MutexGuard<'_, SimFileSystem> {
        self.0.lock().expect("no thread panics while it holds the simulated disk")
    }
}

impl Disk for SimDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs().dirs.insert(dir.to_owned());
        Ok(())
    }

    fn lock(&self, dir: &Path) -> Result<Box<dyn DirLock>, LockError> {
        if self.fs().locks.insert(dir.to_owned()) {
            return Ok(Box::new(SimLock { disk: self.clone(), dir: dir.to_owned() }));
        }
        Err(LockError::Held { pid: Some(std::process::id()) })
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut fs = self.fs();
        fs.begin_operation()?;
        let id = fs.new_file();
        fs.change_name(NameOp::Link { path: path.to_owned(), id });
        Ok(Box::new(SimFileHandle { disk: self.clone(), id }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let id = self.fs().file_id(path)?;
        Ok(Box::new(SimFileHandle { disk: self.clone(), id }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut fs = self.fs();
        fs.begin_operation()?;
        fs.file_id(from)?;
        fs.change_name(NameOp::Rename { from: from.to_owned(), to: to.to_owned() });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut fs = self.fs();
        fs.begin_operation()?;
        fs.file_id(path)?;
        fs.change_name(NameOp::Unlink { path: path.to_owned() });
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let fs = self.fs();
        if !fs.dirs.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let entries = fs.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(entries
            .filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned()))
            .collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut fs = self.fs();
        let result = fs.begin_operation();
        fs.sync_names(dir, result.is_ok());
        result
    }
}

#[derive(Debug)]
struct SimFileHandle {
    disk: SimDisk,
    id: u64,
}

impl DiskFile for SimFileHandle {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.fs().file(self.id)?.current.len() as u64)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let fs = self.disk.fs();
        let file = fs.file(self.id)?;
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = file.current.get(start..start.saturating_add(buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut fs = self.disk.fs();
        fs.begin_operation()?;
        fs.write(self.id, offset, bytes)
    }

    fn sync(&self) -> io::Result<()> {
        let mut fs = self.disk.fs();
        let result = fs.begin_operation();
        fs.sync(self.id, result.is_ok());
        result
    }

    fn preallocate(&self, bytes: u64) -> io::Result<()> {
        let mut fs = self.disk.fs();
        fs.begin_operation()?;
        let count = usize::try_from(bytes).map_err(io::Error::other)?;
        fs.write(self.id, 0, &vec![0; count])
    }
}

/// A simulated process's directory lock, released when that process's objects are dropped.
#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    dir: PathBuf,
}

impl DirLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        self.disk.fs().locks.remove(&self.dir);
    }
}
