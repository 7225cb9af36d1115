//! One project's part of the store: its packs and the writer's work in progress.
//!
//! A `PackId` identifies a pack's content, and a `PackName` one stored copy of it.

mod action_mirror;
mod index_cache;
mod opening;
mod pack_files;
mod reading;
mod scanning;
mod writing;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use fs_err as fs;
use runyard_types::{Digest, ProjectName};

use super::actions::ActionCache;
use super::backend::is_missing;
use super::fence::{FenceOwner, WRITERS_DIR};
use super::index::{ChunkFile, ChunkIndex};
use super::partial_uploads::partial_upload_path;
use super::{PackName, PackStatus, StoreError, StoreFiles, StoreOptions};
use crate::pack::{PackEntry, PackId};
use action_mirror::ActionMirror;
use index_cache::PackIndexCache;
pub(super) use writing::{ProjectWriter, build_packs};

#[derive(Debug)]
pub(super) struct ProjectStore {
    pub(super) files: StoreFiles,
    /// The store's directory, or the scratch directory of a bucket, which has the same layout.
    store_dir: PathBuf,
    pub(super) name: ProjectName,
    /// This coordinator's peer ID, or 0 if it is standalone.
    peer: u64,
    /// The directories of the packs and of the stage cache (action files), relative to the store.
    packs_dir: String,
    actions_dir: String,
    /// `packs_dir` below `store_dir`.
    packs_path: PathBuf,
    uploads_dir: PathBuf,
    options: StoreOptions,
    pub(super) index: RwLock<ChunkIndex>,
    /// Set when packs were found whose directory entries may not be durable yet, because their
    /// writer may not have fsynced the directory.
    has_unsynced_packs: AtomicBool,
    /// Held while a writer is being created, which can take long.
    writer_creation_lock: Mutex<()>,
    /// The writer of the last term in which this process wrote, if any.
    writer: RwLock<Option<Arc<ProjectWriter>>>,
    pub(super) stage_cache: Mutex<ActionCache>,
    /// These two exist only for a bucket with a scratch directory.
    index_cache: Option<PackIndexCache>,
    stage_cache_mirror: Option<ActionMirror>,
}

impl ProjectStore {
    /// Creates the project's state with an empty index, without accessing the store.
    pub(super) fn new(
        files: &StoreFiles,
        store_dir: &Path,
        has_scratch: bool,
        name: &ProjectName,
        peer: u64,
        options: &StoreOptions,
    ) -> Self {
        let dir = store_dir.join("projects").join(name.as_str());
        Self {
            files: files.clone(),
            store_dir: store_dir.to_owned(),
            name: name.clone(),
            peer,
            packs_dir: format!("projects/{name}/packs"),
            actions_dir: format!("projects/{name}/actions"),
            packs_path: dir.join("packs"),
            uploads_dir: dir.join("uploads"),
            options: *options,
            index: RwLock::default(),
            has_unsynced_packs: AtomicBool::new(false),
            writer_creation_lock: Mutex::default(),
            writer: RwLock::default(),
            stage_cache: Mutex::new(ActionCache::new(
                dir.join("actions"),
                options.stage_cache_bytes_max,
            )),
            index_cache: has_scratch.then(|| PackIndexCache { dir: dir.join("indexes") }),
            stage_cache_mirror: has_scratch.then(ActionMirror::default),
        }
    }

    /// Returns the directory for this process's journals and temporary files in `term`, relative to
    /// the store.
    fn work_dir_name(&self, term: u64) -> String {
        match term {
            // A standalone coordinator keeps them in the packs directory.
            0 => self.packs_dir.clone(),
            _ => format!("{WRITERS_DIR}/{}/{}", FenceOwner { term, peer: self.peer }, self.name),
        }
    }

    /// Returns the most recent writer, or `None` if this process has never written.
    pub(super) fn writer(&self) -> Option<Arc<ProjectWriter>> {
        self.writer.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether the project has an intact copy of the pack.
    pub(super) fn has_pack(&self, pack: PackId) -> bool {
        self.index.read().unwrap_or_else(PoisonError::into_inner).has_pack(pack)
    }

    fn pack_name(&self, pack: PackId) -> Option<PackName> {
        self.index.read().unwrap_or_else(PoisonError::into_inner).pack_name(pack)
    }

    /// Returns whether this copy's index has been read or found corrupt.
    fn knows_pack(&self, pack: PackName) -> bool {
        self.index.read().unwrap_or_else(PoisonError::into_inner).knows_pack(pack)
    }

    fn index_chunks(&self, file: ChunkFile, entries: &[PackEntry]) {
        self.index.write().unwrap_or_else(PoisonError::into_inner).add(file, entries);
    }

    /// Indexes a newly written pack, which may replace a corrupt one.
    pub(super) fn index_written_pack(&self, pack: PackName, entries: &[PackEntry]) {
        let file = ChunkFile::Pack(pack);
        if self.knows_pack(pack) {
            self.drop_cached_file(file);
        }
        self.index.write().unwrap_or_else(PoisonError::into_inner).add_intact_file(file, entries);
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

    /// Returns the number of chunks in a pack, or `None` if the project has no intact copy of it.
    pub(super) fn pack_chunk_count(&self, pack: PackId) -> Result<Option<u64>, StoreError> {
        let Some(name) = self.pack_name(pack) else { return Ok(None) };
        match self.read_pack_index(name)? {
            Ok(entries) => Ok(Some(entries.len() as u64)),
            // It has just been compacted.
            Err(error) if is_missing(&error) && !self.knows_pack(name) => Ok(None),
            Err(source) => {
                let reason = "it is no longer readable".into();
                Err(StoreError::BadPack { pack, reason, source: Some(source) })
            }
        }
    }

    pub(super) fn pack_status(&self, pack: PackId) -> Result<PackStatus, StoreError> {
        if let Some(name) = self.pack_name(pack) {
            let file = self.pack_file(name);
            match self.files.backend.size(&file)? {
                Some(received_bytes) => return Ok(PackStatus { complete: true, received_bytes }),
                None if self.knows_pack(name) => {
                    let path = self.files.location().display_path(&file);
                    return Err(StoreError::io("read", path)(std::io::ErrorKind::NotFound.into()));
                }
                // It has just been compacted.
                None => {}
            }
        }

        let nothing_received = |complete| Ok(PackStatus { complete, received_bytes: 0 });
        let Some(writer) = self.writer() else { return nothing_received(false) };
        let partial_upload = partial_upload_path(&writer.uploads_dir, pack);
        match fs::metadata(&partial_upload) {
            Ok(meta) => Ok(PackStatus { complete: false, received_bytes: meta.len() }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                nothing_received(self.has_pack(pack))
            }
            Err(error) => Err(StoreError::io("read", partial_upload)(error)),
        }
    }
}
