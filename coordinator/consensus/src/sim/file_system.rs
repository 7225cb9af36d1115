//! The in-memory file contents and directory entries behind a simulated disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use super::DiskFault;

#[derive(Debug, Clone, Default)]
pub(super) struct SimFileSystem {
    pub(super) files: BTreeMap<u64, SimFile>,
    /// The directory entries visible to readers.
    pub(super) names: BTreeMap<PathBuf, u64>,
    /// The directory entries guaranteed to survive a power failure.
    pub(super) durable_names: BTreeMap<PathBuf, u64>,
    /// Directory changes not yet synced, in order.
    pub(super) name_ops: Vec<NameOp>,
    pub(super) dirs: BTreeSet<PathBuf>,
    pub(super) locks: BTreeSet<PathBuf>,
    pub(super) operations: u64,
    /// The faults to inject, by the number of the operation that they hit.
    pub(super) faults: BTreeMap<u64, DiskFault>,
    pub(super) is_powered_off: bool,
    pub(super) capacity: Option<u64>,
    pub(super) next_file: u64,
    /// Counter that orders unsynced writes across all files.
    pub(super) next_write: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SimFile {
    pub(super) durable: Vec<u8>,
    pub(super) current: Vec<u8>,
    pub(super) pending: Vec<PendingWrite>,
}

#[derive(Debug, Clone)]
pub(super) struct PendingWrite {
    pub(super) order: u64,
    pub(super) offset: usize,
    pub(super) bytes: Vec<u8>,
}

#[derive(Debug, Clone)]
pub(super) enum NameOp {
    Link { path: PathBuf, id: u64 },
    Rename { from: PathBuf, to: PathBuf },
    Unlink { path: PathBuf },
}

impl NameOp {
    fn dir(&self) -> Option<&Path> {
        match self {
            Self::Link { path, .. } | Self::Unlink { path } => path.parent(),
            Self::Rename { to, .. } => to.parent(),
        }
    }

    pub(super) fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Link { path, id } => {
                names.insert(path.clone(), *id);
            }
            Self::Rename { from, to } => {
                if let Some(id) = names.remove(from) {
                    names.insert(to.clone(), id);
                }
            }
            Self::Unlink { path } => {
                names.remove(path);
            }
        }
    }
}

pub(super) fn write_into(contents: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if contents.len() < end {
        contents.resize(end, 0);
    }
    contents[offset..end].copy_from_slice(bytes);
}

impl SimFileSystem {
    /// Counts an operation and returns the fault injected for it, if any.
    pub(super) fn begin_operation(&mut self) -> io::Result<()> {
        let number = self.operations;
        self.operations += 1;
        let fault = self.faults.remove(&number);
        self.is_powered_off |= fault == Some(DiskFault::PowerCut);
        if self.is_powered_off {
            return Err(io::Error::other("simulated power cut"));
        }

        match fault {
            Some(DiskFault::Io) => Err(io::Error::other("simulated I/O error")),
            Some(DiskFault::NoSpace) => Err(io::ErrorKind::StorageFull.into()),
            Some(DiskFault::PowerCut) | None => Ok(()),
        }
    }

    pub(super) fn file_id(&self, path: &Path) -> io::Result<u64> {
        self.names.get(path).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn file(&self, id: u64) -> io::Result<&SimFile> {
        self.files.get(&id).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(super) fn new_file(&mut self) -> u64 {
        self.next_file += 1;
        self.files.insert(self.next_file, SimFile::default());
        self.next_file
    }

    pub(super) fn change_name(&mut self, op: NameOp) {
        op.apply(&mut self.names);
        self.name_ops.push(op);
    }

    pub(super) fn sync_names(&mut self, dir: &Path, succeeds: bool) {
        if self.is_powered_off {
            return;
        }

        let (synced, rest): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.name_ops).into_iter().partition(|op| op.dir() == Some(dir));
        self.name_ops = rest;
        if succeeds {
            for op in synced {
                op.apply(&mut self.durable_names);
            }
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.names.values().map(|id| self.files[id].current.len() as u64).sum()
    }

    pub(super) fn write(&mut self, id: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        let used = self.used_bytes();
        let order = self.next_write;
        let file = self.files.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
        let growth = (offset + bytes.len()).saturating_sub(file.current.len()) as u64;
        if growth > 0 && self.capacity.is_some_and(|capacity| used + growth > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        write_into(&mut file.current, offset, bytes);
        file.pending.push(PendingWrite { order, offset, bytes: bytes.to_vec() });
        self.next_write += 1;
        Ok(())
    }

    /// Syncs a file. A failed sync discards the pending writes, because their pages are marked
    /// clean afterwards. After a power failure, the `CrashMode` decides what happens to them.
    pub(super) fn sync(&mut self, id: u64, succeeds: bool) {
        if self.is_powered_off {
            return;
        }

        let Some(file) = self.files.get_mut(&id) else { return };
        for write in std::mem::take(&mut file.pending) {
            if succeeds {
                write_into(&mut file.durable, write.offset, &write.bytes);
            }
        }
    }

    /// Returns the number of unsynced bytes and unsynced sectors.
    pub(super) fn unsynced(&self) -> (usize, usize) {
        let writes = || self.files.values().flat_map(|file| &file.pending);
        let bytes = writes().map(|write| write.bytes.len()).sum();
        (bytes, writes().map(|write| super::crash::split_at_sectors(write).count()).sum())
    }
}
