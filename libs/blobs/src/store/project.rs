//! One project's packs, and what a writer has in the making there.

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
use super::partial_uploads::part_path;
use super::{PackStatus, StoreError, StoreOptions};
use crate::blocks::BlockPool;
use crate::pack::{PackEntry, PackId, RUN_BYTES};
use opening::read_footer;
pub(super) use writing::ProjectWriter;

/// Buffers of that size kept for the next reading; a coordinator that rests must stay small.
const FREE_RUNS: usize = 3;

#[derive(Debug)]
pub(super) struct ProjectStore {
    store: PathBuf,
    pub(super) name: ProjectName,
    /// Who this process is among those that share the store.
    peer: u64,
    pub(super) packs: PathBuf,
    uploads: PathBuf,
    options: StoreOptions,
    index: RwLock<ChunkIndex>,
    /// Whether packs were found whose names may not be durable yet: another writer may be about to see to it.
    is_loose: AtomicBool,
    /// Of the last term in which this process wrote; none before the first.
    writer: RwLock<Option<Arc<ProjectWriter>>>,
    files: Mutex<VecDeque<(ChunkFile, Arc<File>)>>,
    /// What runs of chunks are read into.
    runs: BlockPool,
    pub(super) actions: Mutex<ActionCache>,
}

impl ProjectStore {
    /// The project as nobody has looked at it yet.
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

    /// The folder in which this process keeps journals and temporary files of a term.
    fn making(&self, term: u64) -> PathBuf {
        match term {
            // A coordinator alone has them among the packs.
            0 => self.packs.clone(),
            _ => {
                let owner = FenceOwner { term, peer: self.peer };
                fence::folder(&self.store).join(owner.to_string()).join(self.name.as_str())
            }
        }
    }

    /// What may be written by; none before this process wrote for the first time.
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

    /// Adds a pack that was just written, perhaps in the place of a damaged one.
    pub(super) fn renew_pack(&self, pack: PackId, entries: &[PackEntry]) {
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
                why: "it can no longer be read".into(),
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
        let part = part_path(&writer.uploads, pack);
        match fs::metadata(&part) {
            Ok(meta) => Ok(PackStatus { complete: false, received_bytes: meta.len() }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                absent(self.has_pack(pack))
            }
            Err(error) => Err(StoreError::io("read", part)(error)),
        }
    }
}
