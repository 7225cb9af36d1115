//! `BlobStore`, the blob store for all projects.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use fs_err as fs;
use nix::fcntl::Flock;
use runyard_types::{Digest, ProjectName};

use super::availability::note_if_transient;
use super::collect::{AttemptUploads, GuardSet};
use super::copied_directory::{self, StoredJournal};
use super::durable::{create_dir_durably, list};
use super::fence::{self, FenceOwner, WriteClaim, fenced_write_error};
use super::format::{self, StoreFormat, lock};
use super::index::{ChunkFile, StoreIndex};
use super::large_trees::LargeTreeChecks;
use super::parallel::try_map_parallel;
use super::prefetch::Prefetcher;
use super::project::{ProjectStore, ProjectWriter};
use super::upload::new_verifier;
use super::{BlobLocation, PackStatus, PackUpload, StoreError, StoreFiles};
use crate::chunk::Chunk;
use crate::pack::PackId;

/// The number of pack indexes that are requested from a bucket at once.
const BUCKET_OPEN_THREADS: usize = 32;
/// The number of projects in a bucket that are scanned at once.
const BUCKET_PROJECT_THREADS: usize = 4;
/// The number of new chunks, over all projects, at which the index writes them to its database.
const INDEX_BUFFER_CHUNKS: usize = 65_536;

/// Limits of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// Maximum bytes of stage cache entries per project.
    pub stage_cache_bytes_max: u64,
    /// Maximum concurrent pack uploads per project.
    pub uploads_max: usize,
    /// Maximum bytes of abandoned partial uploads per project. The oldest are removed first.
    pub partial_upload_bytes_max: u64,
    /// Number of threads that read pack footers when the store is opened.
    pub scan_threads: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        let scan_threads =
            std::thread::available_parallelism().map_or(2, |cores| cores.get().min(8));
        Self {
            stage_cache_bytes_max: 256 << 20,
            uploads_max: 64,
            partial_upload_bytes_max: 8 << 30,
            scan_threads,
        }
    }
}

/// A blob store on a local disk, on a file system shared by a cluster's coordinators, or in an S3
/// bucket.
///
/// Methods block and may be called from many threads at once. When called from an async task,
/// methods that read do not stall other tasks.
#[derive(Debug)]
pub struct BlobStore {
    files: StoreFiles,
    /// The store's directory, or the scratch directory of a bucket.
    dir: PathBuf,
    /// Whether `dir` is a scratch directory. The view of a bucket has no local directory at all.
    has_scratch: bool,
    options: StoreOptions,
    /// This coordinator's peer ID if the store is shared, or `None` if it is standalone.
    peer: Option<u64>,
    projects: RwLock<HashMap<ProjectName, Arc<ProjectStore>>>,
    pub(super) index: Arc<StoreIndex>,
    claim_state: RwLock<ClaimState>,
    /// Serializes scans for data written by other coordinators.
    scan_lock: Mutex<()>,
    /// Whether this process has ever seen the store's files.
    has_seen_store: AtomicBool,
    /// The store's lock, held from the first write until drop. A cluster's coordinators hold it in
    /// shared mode, to exclude a standalone coordinator. Readers do not need it. The inner value is
    /// `None` if the file system does not support locks.
    lock: OnceLock<Option<Flock<std::fs::File>>>,
    /// What currently protects data from garbage collection, or holds it up.
    pub(super) guards: GuardSet,
    pub(super) attempt_uploads: AttemptUploads,
    pub(super) prefetcher: Prefetcher,
    pub(super) large_trees: LargeTreeChecks,
}

#[derive(Debug, Default)]
struct ClaimState {
    /// This process's write claim, or `None` while another process is the writer.
    claim: Option<Arc<WriteClaim>>,
    /// The last term in which this process resigned as leader.
    resigned_term: u64,
    /// The term in which this process serves although its takeover is incomplete.
    catching_up: Option<u64>,
}

fn open_index(scratch: Option<&Path>) -> Arc<StoreIndex> {
    // Up to release 0.3, each project of a bucket had copies of its packs' indexes.
    for (_, project) in scratch.and_then(|dir| list(&dir.join("projects")).ok()).unwrap_or_default()
    {
        let _ = fs::remove_dir_all(project.join("indexes"));
    }
    StoreIndex::open(scratch.map(|dir| dir.join("index")), INDEX_BUFFER_CHUNKS)
}

impl Drop for BlobStore {
    fn drop(&mut self) {
        self.index.close();
    }
}

impl BlobStore {
    /// Opens or creates the store in `dir` with the default limits.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        Self::open_with(dir.as_ref(), StoreOptions::default())
    }

    /// Opens or creates the store in `dir`: takes its lock, recovers from any crash and builds a
    /// temporary index.
    pub fn open_with(dir: &Path, options: StoreOptions) -> Result<Self, StoreError> {
        Self::new(StoreFiles::folder(dir), None, options, None)?.into_standalone()
    }

    /// Like [`Self::open`], and keeps the index in the private local directory `scratch`.
    pub fn open_standalone(dir: &Path, scratch: &Path) -> Result<Self, StoreError> {
        Self::new(StoreFiles::folder(dir), Some(scratch), StoreOptions::default(), None)?
            .into_standalone()
    }

    fn into_standalone(self) -> Result<Self, StoreError> {
        self.lock()?;
        self.begin_writing(WriteClaim::standalone(&self.files, &self.dir))?;
        Ok(self)
    }

    /// Opens the shared store in `dir` as cluster member `peer`.
    ///
    /// The store serves the data found by the last [scan](Self::index_new_packs), and rejects
    /// writes until it [takes over](Self::take_over_writing).
    pub fn open_shared(dir: impl AsRef<Path>, peer: u64) -> Result<Self, StoreError> {
        Self::new(StoreFiles::folder(dir), None, StoreOptions::default(), Some(peer))
    }

    /// Like [`Self::open_shared`], for either kind of location.
    ///
    /// The private local directory `scratch` holds the index, and for a bucket also partial uploads
    /// and caches. It may be deleted while the store is closed.
    pub fn open_at(files: StoreFiles, peer: u64, scratch: &Path) -> Result<Self, StoreError> {
        Self::new(files, Some(scratch), StoreOptions::default(), Some(peer))
    }

    /// Opens a read-only view of the store in `dir`, without modifying it or disturbing its user.
    /// Data that is added later may not be visible.
    pub fn open_read_only(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        Self::open_read_only_at(StoreFiles::folder(dir))
    }

    /// Like [`Self::open_read_only`], for either kind of location.
    pub fn open_read_only_at(files: StoreFiles) -> Result<Self, StoreError> {
        Self::open_read_only_with(files, None)
    }

    /// Like [`Self::open_read_only_at`], and keeps the index in `scratch` if that is given.
    pub fn open_read_only_with(
        files: StoreFiles,
        scratch: Option<&Path>,
    ) -> Result<Self, StoreError> {
        let dir = files.location().folder().map(Path::to_owned);
        if let Some(dir) = &dir {
            fs::metadata(dir).map_err(StoreError::io("access", dir))?;
        }

        // The journals of a copy remain until a later writer has completed its takeover.
        let copied = copied_directory::journals(&files)?;
        let copied_writer = copied.iter().filter_map(|journal| journal.writer).max();
        let writer = copied_writer.or(fence::highest_owner(&files)?);
        let peer = writer.map(|writer| writer.peer);
        let mut store = Self::new(files, None, StoreOptions::default(), peer)?;
        store.index = open_index(scratch);
        store.index_copied_journals(&copied, writer)?;

        let writer_dir =
            writer.zip(dir).map(|(writer, dir)| fence::writers_dir(&dir).join(writer.to_string()));
        let projects = store.all_projects(writer_dir.as_slice())?;
        store.for_each_project(&projects, |project| {
            project.index_read_only(writer, store.options.scan_threads)
        })?;
        Ok(store)
    }

    /// Indexes the journals that a directory's last writer had when it was copied into a bucket.
    fn index_copied_journals(
        &self,
        journals: &[StoredJournal],
        writer: Option<FenceOwner>,
    ) -> Result<(), StoreError> {
        for stored in journals.iter().filter(|it| it.writer.is_none() || it.writer == writer) {
            let Some(journal) = stored.read(&self.files)? else { continue };
            let term = stored.writer.map_or(0, |writer| writer.term);
            let file = ChunkFile::Journal { term, number: stored.number };
            self.project_or_new(&stored.project).index.add_journal_chunks(file, &journal.entries);
        }
        Ok(())
    }

    fn new(
        files: StoreFiles,
        scratch: Option<&Path>,
        mut options: StoreOptions,
        peer: Option<u64>,
    ) -> Result<Self, StoreError> {
        let local_dir = files.location().folder().or(scratch);
        let local_dir =
            local_dir.map(|dir| std::path::absolute(dir).map_err(StoreError::io("find", dir)));
        let local_dir = local_dir.transpose()?;
        local_dir.as_deref().map(create_dir_durably).transpose()?;

        if files.is_bucket() {
            options.scan_threads = BUCKET_OPEN_THREADS;
        }
        Ok(Self {
            has_scratch: files.is_bucket() && local_dir.is_some(),
            dir: local_dir.unwrap_or_else(|| files.location().display_path("")),
            has_seen_store: AtomicBool::new(files.has_store()?),
            files,
            options,
            peer,
            projects: RwLock::default(),
            index: open_index(scratch),
            claim_state: RwLock::default(),
            scan_lock: Mutex::default(),
            lock: OnceLock::new(),
            guards: GuardSet::default(),
            attempt_uploads: AttemptUploads::default(),
            prefetcher: Prefetcher::default(),
            large_trees: LargeTreeChecks::default(),
        })
    }

    /// Applies `work` to each project, concurrently if it mostly waits for a bucket.
    fn for_each_project(
        &self,
        projects: &[Arc<ProjectStore>],
        work: impl Fn(&Arc<ProjectStore>) -> Result<(), StoreError> + Sync,
    ) -> Result<(), StoreError> {
        let threads = if self.files.is_bucket() { BUCKET_PROJECT_THREADS } else { 1 };
        try_map_parallel(projects, threads, work).map(drop)
    }

    /// Takes the store's lock, unless this process already holds it.
    fn lock(&self) -> Result<(), StoreError> {
        if self.lock.get().is_none() && !self.files.is_bucket() {
            // If two threads race, both acquire the lock and one releases its copy.
            let _ = self.lock.set(lock(&self.dir, self.peer.is_some())?);
        }
        Ok(())
    }

    /// Checks that the store is accessible. An error or a long delay means that its file system or
    /// bucket is unreachable.
    ///
    /// If the store was seen before, an empty directory in its place means that the file system is
    /// not mounted, and is an error.
    pub fn check_reachable(&self) -> Result<(), StoreError> {
        // This is polled, and a bucket charges far more for a listing than for a read.
        if !self.files.is_bucket() {
            list(&fence::writers_dir(&self.dir))?;
        }

        if self.files.has_store()? {
            self.has_seen_store.store(true, Ordering::Release);
        } else if self.has_seen_store.load(Ordering::Acquire) {
            return Err(StoreError::vanished(self.location()));
        }
        Ok(())
    }

    /// Indexes the packs that the current writer has added since the last call, so that a takeover
    /// is fast. Does nothing if this process is the writer.
    pub fn index_new_packs(&self) -> Result<(), StoreError> {
        let _scan_lock = self.scan_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if self.write_claim().is_some() {
            return Ok(());
        }
        self.for_each_project(&self.all_projects(&[])?, |project| {
            project.scan_as_reader(self.options.scan_threads)
        })
    }

    /// Makes sure that the index of `project` is current, before a chunk is declared corrupt.
    /// Another writer may have moved the chunk.
    pub(super) fn refresh_index(&self, project: &ProjectStore) -> Result<(), StoreError> {
        self.check_caught_up()?;
        let _permit = self.files.acquire_bucket_permit()?;
        let scan_lock = self.write_claim().is_none().then(|| self.scan_lock.lock());
        match (self.write_claim(), scan_lock) {
            (Some(claim), _) => claim.check_not_fenced(),
            (None, Some(_scan_lock)) => project.scan_as_reader(self.options.scan_threads),
            (None, None) => Err(fenced_write_error(&self.files)),
        }
    }

    /// Makes this process the writer, as leader of `term` (1 or higher).
    ///
    /// On return, every write ever acknowledged is available, and the previous writer can no longer
    /// acknowledge writes, even if it does not know that yet. May be retried after an error. Does
    /// nothing for a standalone store. If [writes are banned](StoreFiles::ban_writes), it only
    /// brings the index up to date.
    pub fn take_over_writing(&self, term: u64) -> Result<(), StoreError> {
        if self.files.write_ban().is_some() {
            return self.index_new_packs();
        }
        let Some(peer) = self.peer else { return Ok(()) };
        self.check_reachable()?;

        // Lock before raising the fence, which a standalone coordinator could otherwise remove.
        self.lock()?;
        self.begin_writing(WriteClaim::raise_fence(
            &self.files,
            &self.dir,
            FenceOwner { term, peer },
        )?)
    }

    /// Declares that this process serves as the leader of `term` before its takeover is complete.
    ///
    /// Until [`Self::finish_catching_up`], chunks in the index can be read. Everything that depends
    /// on a complete index fails with [`StoreError::CatchingUp`], and no chunk is offered for
    /// deduplication.
    pub fn begin_catching_up(&self, term: u64) {
        let mut claim_state = self.claim_state.write().unwrap_or_else(PoisonError::into_inner);
        if term > claim_state.resigned_term {
            claim_state.catching_up = claim_state.catching_up.max(Some(term));
        }
    }

    /// Declares that the takeover of `term` is complete.
    pub fn finish_catching_up(&self, term: u64) {
        let mut claim_state = self.claim_state.write().unwrap_or_else(PoisonError::into_inner);
        claim_state.catching_up.take_if(|pending_term| *pending_term <= term);
        drop(claim_state);
        self.wake_pending_callers();
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.claim_state.read().unwrap_or_else(PoisonError::into_inner).catching_up.is_some()
    }

    /// Fails while the store is [catching up](Self::begin_catching_up).
    pub fn check_caught_up(&self) -> Result<(), StoreError> {
        let result = if self.is_catching_up() { Err(StoreError::CatchingUp) } else { Ok(()) };
        result.inspect_err(note_if_transient)
    }

    /// Durably switches to pack names that are never reused, which makes it safe to delete packs.
    /// Release 0.1 cannot open the store afterwards. Idempotent.
    pub fn use_unique_pack_names(&self) -> Result<(), StoreError> {
        let claim = self.require_write_claim()?;
        claim.check_not_fenced()?;
        let work_dir = claim.writer_dir().unwrap_or_else(|| self.dir.clone());
        claim.unless_fenced(format::raise(
            &self.files,
            StoreFormat::UniquePackNames,
            Some(&work_dir),
        ))?;
        claim.use_unique_names();
        Ok(())
    }

    /// Returns the local directory that the store writes to: its own, or the scratch directory of a
    /// bucket. Use [`Self::raw_files`] for files that must last.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn location(&self) -> &BlobLocation {
        self.files.location()
    }

    /// Returns access to the files beside the blobs, such as backups.
    pub fn raw_files(&self) -> &StoreFiles {
        &self.files
    }

    /// Returns the projects that this process has seen in the store, sorted.
    pub fn project_names(&self) -> Vec<ProjectName> {
        let projects = self.projects.read().unwrap_or_else(PoisonError::into_inner);
        projects.keys().cloned().collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Returns whether this process accepts writes, as far as it knows. Never waits for the store.
    pub fn is_writer(&self) -> bool {
        self.check_caught_up().is_ok() && self.write_claim().is_some()
    }

    /// Returns whether the store was opened as shared by a cluster.
    pub fn is_shared(&self) -> bool {
        self.peer.is_some()
    }

    /// Stops acknowledging writes of `term`, including those in flight, because this process is no
    /// longer the leader.
    pub fn resign(&self, term: u64) {
        let mut claim_state = self.claim_state.write().unwrap_or_else(PoisonError::into_inner);
        claim_state.resigned_term = claim_state.resigned_term.max(term);
        claim_state.catching_up.take_if(|pending_term| *pending_term <= term);
        if let Some(claim) = claim_state.claim.take_if(|claim| claim.term() <= term) {
            claim.resign();
        }
    }

    pub(super) fn write_claim(&self) -> Option<Arc<WriteClaim>> {
        if self.files.write_ban().is_some() {
            return None;
        }
        self.claim_state.read().unwrap_or_else(PoisonError::into_inner).claim.clone()
    }

    /// Returns the claim for a new write.
    pub(super) fn require_write_claim(&self) -> Result<Arc<WriteClaim>, StoreError> {
        self.files.check_writable()?;
        if self.is_catching_up() {
            return Err(StoreError::CatchingUp);
        }
        self.write_claim().ok_or_else(|| fenced_write_error(&self.files))
    }

    fn begin_writing(&self, claim: WriteClaim) -> Result<(), StoreError> {
        let _scan_lock = self.scan_lock.lock().unwrap_or_else(PoisonError::into_inner);
        let claim = Arc::new(claim);
        let result = self.recover_and_install(&claim);
        if result.is_err() {
            // Some projects may already be using the claim, and `resign` could not revoke it when
            // the term ends.
            claim.resign();
        }
        result
    }

    /// Recovers what earlier writers left in every project, and makes `claim` the current one.
    fn recover_and_install(&self, claim: &Arc<WriteClaim>) -> Result<(), StoreError> {
        let earlier_dirs = claim.earlier_writer_dirs()?;
        let needed_format = match (self.files.is_bucket(), claim.is_shared()) {
            (true, _) => StoreFormat::UniquePackNames,
            (false, true) => StoreFormat::Shared,
            (false, false) => StoreFormat::Standalone,
        };
        // The next writer removes this directory, so a paused write cannot lower the format later.
        let work_dir = claim.writer_dir().unwrap_or_else(|| self.dir.clone());
        if format::raise(&self.files, needed_format, Some(&work_dir))?
            == StoreFormat::UniquePackNames
        {
            claim.use_unique_names();
        }
        copied_directory::convert(&self.files)?;

        let projects =
            self.all_projects(if self.files.is_bucket() { &[] } else { &earlier_dirs })?;
        claim.create_project_dirs(projects.iter().map(|project| &project.name))?;
        let threads = self.options.scan_threads;
        self.for_each_project(&projects, |project| {
            project.begin_writing(claim, &earlier_dirs, threads).map(drop)
        })?;
        claim.check_not_fenced()?;
        claim.remove_earlier_writers(&earlier_dirs);
        self.index.forget_unconfirmed_packs();

        let mut claim_state = self.claim_state.write().unwrap_or_else(PoisonError::into_inner);
        if claim.is_shared() && claim.term() <= claim_state.resigned_term {
            // The term ended during the takeover. Release the lock first, so that `resign` never
            // waits for the file system.
            drop(claim_state);
            return Err(fenced_write_error(&self.files));
        }
        claim_state.claim = Some(Arc::clone(claim));
        Ok(())
    }

    /// Returns, sorted by name, the projects that have a project directory or a subdirectory in one
    /// of the writers' `earlier_dirs`. After a power failure, either may be the only trace of a
    /// new project.
    fn all_projects(&self, earlier_dirs: &[PathBuf]) -> Result<Vec<Arc<ProjectStore>>, StoreError> {
        let mut dir_names = Vec::new();
        for folder in earlier_dirs {
            dir_names.extend(fence::list_writer_dir(folder)?.into_iter().map(|(name, _)| name));
        }
        dir_names.extend(self.files.backend.names("projects")?);

        let mut names: BTreeSet<_> =
            dir_names.iter().filter_map(|name| ProjectName::new(name).ok()).collect();
        if self.files.is_bucket() {
            // A project whose packs have all been collected is no longer listed.
            names.extend(self.project_names());
        }

        let mut projects = self.projects.write().unwrap_or_else(PoisonError::into_inner);
        let get_or_create =
            |name| projects.entry(name).or_insert_with_key(|name| self.new_project(name)).clone();
        Ok(names.into_iter().map(get_or_create).collect())
    }

    fn new_project(&self, name: &ProjectName) -> Arc<ProjectStore> {
        let peer = self.peer.unwrap_or(0);
        Arc::new(ProjectStore::new(
            &self.files,
            &self.dir,
            self.has_scratch,
            name,
            peer,
            &self.options,
            &self.index,
        ))
    }

    pub(super) fn existing_project(&self, project: &ProjectName) -> Option<Arc<ProjectStore>> {
        self.projects.read().unwrap_or_else(PoisonError::into_inner).get(project).cloned()
    }

    fn project_or_new(&self, name: &ProjectName) -> Arc<ProjectStore> {
        self.existing_project(name).unwrap_or_else(|| {
            let mut projects = self.projects.write().unwrap_or_else(PoisonError::into_inner);
            projects.entry(name.clone()).or_insert_with(|| self.new_project(name)).clone()
        })
    }

    /// Returns the project and its writer, creating the project if necessary.
    pub(super) fn project_and_writer(
        &self,
        name: &ProjectName,
    ) -> Result<(Arc<ProjectStore>, Arc<ProjectWriter>), StoreError> {
        let claim = self.require_write_claim()?;
        let project = self.project_or_new(name);

        let writer = match project.writer().filter(|writer| writer.can_serve_claim(&claim)) {
            Some(writer) => writer,
            // Everything that earlier writers acknowledged was recovered during the takeover.
            None => {
                let _permit = self.files.acquire_bucket_permit()?;
                // If the file system has been unmounted, the project would be created on the
                // underlying disk.
                claim.check_not_fenced()?;
                let (earlier_dirs, threads) = ([], 1);
                project.begin_writing(&claim, &earlier_dirs, threads)?
            }
        };
        Ok((project, writer))
    }

    /// Returns how much of a pack has been received.
    pub fn pack_status(
        &self,
        project: &ProjectName,
        pack: PackId,
    ) -> Result<PackStatus, StoreError> {
        self.check_caught_up()?;
        match self.existing_project(project) {
            Some(project) => project.pack_status(pack),
            None => Ok(PackStatus { complete: false, received_bytes: 0 }),
        }
    }

    /// Returns the file for a pack's partial upload. A client on the local fast path writes the
    /// pack there itself, then starts its upload at the end offset.
    pub fn partial_upload_file(
        &self,
        project: &ProjectName,
        pack: PackId,
    ) -> Result<PathBuf, StoreError> {
        let (_project, writer) = self.project_and_writer(project)?;
        writer.partial_upload_file(pack)
    }

    /// Starts or resumes the upload of a pack of `size` bytes, identified by its index. Each chunk
    /// is verified on arrival, so that nothing has to be reread at the end.
    pub fn upload_pack(
        &self,
        project: &ProjectName,
        pack: PackId,
        index: &[u8],
        size: u64,
    ) -> Result<PackUpload, StoreError> {
        let (project, writer) = self.project_and_writer(project)?;
        project.upload(&writer, pack, new_verifier(pack, index, size)?)
    }

    /// Stores small chunks and returns once they are durable. Concurrent calls share one fsync, or
    /// one object in a bucket.
    pub fn put_chunks(
        &self,
        project: &ProjectName,
        chunks: Vec<Chunk>,
    ) -> Result<(), Arc<StoreError>> {
        let _permit = self.files.acquire_bucket_permit()?;
        let (project, writer) = self.project_and_writer(project)?;
        project.put(&writer, chunks)
    }

    /// Stores a single non-empty blob, such as a manifest, record or segment. The blob is durable
    /// on return.
    pub fn put_blob(
        &self,
        project: &ProjectName,
        data: impl Into<Bytes>,
    ) -> Result<Digest, Arc<StoreError>> {
        let chunk = Chunk::new(data.into());
        let id = chunk.id;
        self.put_chunks(project, vec![chunk])?;
        Ok(id)
    }

    /// Flushes the project's journal, the log of its newest small chunks, to a pack, so that other
    /// coordinators find its chunks at their next [scan](Self::index_new_packs) instead of only
    /// when the journal is full. The chunks are durable even if this fails.
    pub fn flush_journal(&self, project: &ProjectName) -> Result<(), StoreError> {
        let (project, writer) = self.project_and_writer(project)?;
        project.flush_journals(&writer)
    }
}
