//! One project's part of the store: its packs and the writer's work in progress.

mod opening;
mod reading;
mod writing;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use fs_err::{self as fs, File};
use runyard_types::{Digest, ProjectName};

use super::actions::ActionCache;
use super::fence::{self, FenceOwner};
use super::index::{ChunkFile, ChunkIndex};
use super::partial_uploads::partial_upload_path;
use super::{PackStatus, StoreError, StoreOptions};
use crate::blocks::BlockPool;
use crate::pack::{PackEntry, PackId, RUN_BYTES};
use opening::read_footer;
pub(super) use writing::ProjectWriter;

/// Maximum free read buffers retained for reuse. Kept low so that an idle coordinator uses little
/// memory.
const FREE_RUNS: usize = 3;

#[derive(Debug)]
pub(super) struct ProjectStore {
    store: PathBuf,
    pub(super) name: ProjectName,
    /// This coordinator's peer ID, or 0 if it is standalone.
    peer: u64,
    pub(super) packs: PathBuf,
    uploads: PathBuf,
    options: StoreOptions,
    index: RwLock<ChunkIndex>,
    /// Set when packs were found whose directory entries may not be durable yet, because their
    /// writer may not have fsynced the directory.
    is_loose: AtomicBool,
    /// The writer of the last term in which this process wrote, if any.
    writer: RwLock<Option<Arc<ProjectWriter>>>,
    files: Mutex<VecDeque<(ChunkFile, Arc<File>)>>,
    /// Buffers for reading runs of adjacent chunks.
    runs: BlockPool,
    pub(super) actions: Mutex<ActionCache>,
}

impl ProjectStore {
    /// Creates the project's state with an empty index, without accessing the disk.
    pub(super) fn new(store: &Path, name: &ProjectName, peer: u64, options: &StoreOptions) -> Self {
        let dir = store.join("projects").join(name.as_str());
        Self {
            store: store.to_owned(),
            name: name.clone(),
            peer,
            packs: dir.join("packs"),
            uploads: dir.join("uploads"),
            options: *options,
            index: RwLock::default(),
            is_loose: AtomicBool::new(false),
            writer: RwLock::default(),
            files: Mutex::default(),
            runs: BlockPool::new(RUN_BYTES as usize, FREE_RUNS),
            actions: Mutex::new(ActionCache::new(dir.join("actions"), options.action_bytes_max)),
        }
    }

    /// Returns the directory for this process's journals and temporary files in `term`.
    fn making(&self, term: u64) -> PathBuf {
        match term {
            // A standalone coordinator keeps them in the packs directory.
            0 => self.packs.clone(),
            _ => {
                let owner = FenceOwner { term, peer: self.peer };
                fence::folder(&self.store).join(owner.to_string()).join(self.name.as_str())
            }
        }
    }

    /// Returns the most recent writer, or `None` if this process has never written.
    pub(super) fn writer(&self) -> Option<Arc<ProjectWriter>> {
        self.writer.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn pack_path(&self, pack: PackId) -> PathBuf {
        self.packs.join(format!("{pack}.pack"))
    }

    pub(super) fn has_pack(&self, pack: PackId) -> bool {
        self.index.read().unwrap_or_else(PoisonError::into_inner).has_pack(pack)
    }

    fn knows_pack(&self, pack: PackId) -> bool {
        self.index.read().unwrap_or_else(PoisonError::into_inner).knows_pack(pack)
    }

    fn add(&self, home: ChunkFile, entries: &[PackEntry]) {
        self.index.write().unwrap_or_else(PoisonError::into_inner).add(home, entries);
    }

    /// Indexes a newly written pack, which may replace a corrupt one.
    pub(super) fn index_written_pack(&self, pack: PackId, entries: &[PackEntry]) {
        let home = ChunkFile::Pack(pack);
        self.close(home);
        self.index.write().unwrap_or_else(PoisonError::into_inner).renew(home, entries);
    }

    pub(super) fn contains(&self, id: &Digest) -> bool {
        self.index.read().unwrap_or_else(PoisonError::into_inner).contains(id)
    }

    pub(super) fn missing(&self, ids: &[Digest]) -> Vec<Digest> {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        ids.iter().filter(|id| !index.contains(id)).copied().collect()
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.index.read().unwrap_or_else(PoisonError::into_inner).chunk_count()
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        self.index.read().unwrap_or_else(PoisonError::into_inner).bytes()
    }

    pub(super) fn locate(&self, id: &Digest) -> Option<(ChunkFile, PackEntry)> {
        self.index.read().unwrap_or_else(PoisonError::into_inner).find(id)
    }

    pub(super) fn chunks_in(&self, pack: PackId) -> Result<u64, StoreError> {
        let path = self.pack_path(pack);
        read_footer(&path).map(|entries| entries.len() as u64).map_err(|source| {
            StoreError::BadPack {
                pack,
                why: "it is no longer readable".into(),
                source: Some(source),
            }
        })
    }

    pub(super) fn status(&self, pack: PackId) -> Result<PackStatus, StoreError> {
        if self.has_pack(pack) {
            let path = self.pack_path(pack);
            let received_bytes = fs::metadata(&path).map_err(StoreError::io("read", &path))?.len();
            return Ok(PackStatus { complete: true, received_bytes });
        }
        let absent = |complete| Ok(PackStatus { complete, received_bytes: 0 });
        let Some(writer) = self.writer() else { return absent(false) };
        let part = partial_upload_path(&writer.uploads, pack);
        match fs::metadata(&part) {
            Ok(meta) => Ok(PackStatus { complete: false, received_bytes: meta.len() }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                absent(self.has_pack(pack))
            }
            Err(error) => Err(StoreError::io("read", part)(error)),
        }
    }
}
