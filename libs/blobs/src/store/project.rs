//! One project's part of the store: its packs and the writer's work in progress.
//!
//! A `PackId` identifies a pack's content, and a `PackName` one stored copy of it.

mod action_mirror;
mod opening;
mod pack_files;
mod pack_reader;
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
use super::index::{ChunkFile, ChunkIndex, StoreIndex};
use super::partial_uploads::partial_upload_path;
use super::{PackName, PackStatus, StoreError, StoreFiles, StoreOptions};
use crate::pack::{PackEntry, PackId};
use action_mirror::ActionMirror;
use pack_reader::PackIndexReader;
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
    pub(super) index: ChunkIndex,
    pack_reader: Arc<PackIndexReader>,
    /// Set when packs were found whose directory entries may not be durable yet, because their
    /// writer may not have fsynced the directory.
    has_unsynced_packs: AtomicBool,
    /// Held while a writer is being created, which can take long.
    writer_creation_lock: Mutex<()>,
    /// The writer of the last term in which this process wrote, if any.
    writer: RwLock<Option<Arc<ProjectWriter>>>,
    pub(super) stage_cache: Mutex<ActionCache>,
    /// Exists only for a bucket with a scratch directory.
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
        index: &Arc<StoreIndex>,
    ) -> Self {
        let dir = store_dir.join("projects").join(name.as_str());
        let packs_dir = format!("projects/{name}/packs");
        let pack_reader = Arc::new(PackIndexReader {
            files: files.clone(),
            packs_dir: packs_dir.clone(),
            threads: options.scan_threads,
        });
        Self {
            files: files.clone(),
            store_dir: store_dir.to_owned(),
            name: name.clone(),
            peer,
            packs_dir,
            actions_dir: format!("projects/{name}/actions"),
            packs_path: dir.join("packs"),
            uploads_dir: dir.join("uploads"),
            options: *options,
            index: ChunkIndex::new(index, name.as_str(), pack_reader.clone()),
            pack_reader,
            has_unsynced_packs: AtomicBool::new(false),
            writer_creation_lock: Mutex::default(),
            writer: RwLock::default(),
            stage_cache: Mutex::new(ActionCache::new(
                dir.join("actions"),
                options.stage_cache_bytes_max,
            )),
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
        self.index.pack_name(pack).is_some()
    }

    /// Indexes a newly written pack, which may replace a corrupt one.
    pub(super) fn index_written_pack(&self, pack: PackName, entries: &[PackEntry]) {
        if self.index.knows_pack(pack) {
            self.drop_cached_file(ChunkFile::Pack(pack));
        }
        self.index.add_pack(pack, entries);
    }

    pub(super) fn missing(&self, ids: &[Digest]) -> Result<Vec<Digest>, StoreError> {
        self.index.missing(ids)
    }

    pub(super) fn locate(&self, id: &Digest) -> Result<Option<(ChunkFile, PackEntry)>, StoreError> {
        self.index.find(id)
    }

    /// Returns the number of chunks in a pack, or `None` if the project has no intact copy of it.
    pub(super) fn pack_chunk_count(&self, pack: PackId) -> Result<Option<u64>, StoreError> {
        let Some(name) = self.index.pack_name(pack) else { return Ok(None) };
        match self.read_pack_index(name)? {
            Ok(entries) => Ok(Some(entries.len() as u64)),
            // It has just been compacted.
            Err(error) if is_missing(&error) && !self.index.knows_pack(name) => Ok(None),
            Err(source) => {
                let reason = "it is no longer readable".into();
                Err(StoreError::BadPack { pack, reason, source: Some(source) })
            }
        }
    }

    pub(super) fn pack_status(&self, pack: PackId) -> Result<PackStatus, StoreError> {
        if let Some(name) = self.index.pack_name(pack) {
            let file = self.pack_file(name);
            match self.files.backend.size(&file)? {
                Some(received_bytes) => return Ok(PackStatus { complete: true, received_bytes }),
                None if self.index.knows_pack(name) => {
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
