//! `BlobStore`, the on-disk blob store for all projects.

use std::collections::{BTreeSet, HashMap};
use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use fs_err::{self as fs, File};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use runyard_types::{Digest, ProjectName};

use super::blocking::run_blocking;
use super::durable::{create_dir_durably, list, write_atomic};
use super::fence::{self, FenceOwner, WriteClaim, fenced_write_error};
use super::index::ChunkFile;
use super::project::{ProjectStore, ProjectWriter};
use super::upload::check;
use super::{ChunkLocator, LocatedChunk, PackStatus, PackUpload, StoreError};
use crate::chunk::Chunk;
use crate::pack::{PackEntry, PackId};
use crate::tree::{ChunkSource, Tree, TreeLimits, is_tree_complete, merge};

const FORMAT: &str = "runyard blobs 1\n";
/// The format of a store that a cluster has written to. Older versions must reject it, because they
/// would miss the data in the writers' directories.
const SHARED_FORMAT: &str = "runyard blobs 2\n";

/// Limits of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// Maximum bytes of action objects per project.
    pub action_bytes_max: u64,
    /// Maximum concurrent pack uploads per project.
    pub uploads_max: usize,
    /// Maximum bytes of abandoned partial uploads per project. The oldest are removed first.
    pub part_bytes_max: u64,
    /// Number of threads that read pack footers when the store is opened.
    pub open_threads: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        let open_threads = std::thread::available_parallelism().map_or(2, |n| n.get().min(8));
        Self { action_bytes_max: 256 << 20, uploads_max: 64, part_bytes_max: 8 << 30, open_threads }
    }
}

/// A blob store on a local disk, or on a file system shared by a cluster's coordinators.
///
/// Methods block and may be called from many threads at once. When called from an async task,
/// methods that read do not stall other tasks.
#[derive(Debug)]
pub struct BlobStore {
    dir: PathBuf,
    options: StoreOptions,
    /// This coordinator's peer ID if the store is shared, or `None` if it is standalone.
    peer: Option<u64>,
    projects: RwLock<HashMap<ProjectName, Arc<ProjectStore>>>,
    right: RwLock<ClaimState>,
    /// Serializes scans for data written by other coordinators.
    looking: Mutex<()>,
    /// Whether this process has ever seen the store's files.
    is_there: AtomicBool,
    /// The store's lock, held from the first write until drop. A cluster's coordinators hold it in
    /// shared mode, to exclude a standalone coordinator. Readers do not need it. The inner value is
    /// `None` if the file system does not support locks.
    lock: OnceLock<Option<Flock<std::fs::File>>>,
}

#[derive(Debug, Default)]
struct ClaimState {
    /// This process's write claim, or `None` while another process is the writer.
    claim: Option<Arc<WriteClaim>>,
    /// The last term in which this process resigned as leader.
    over: u64,
}

impl BlobStore {
    /// Opens or creates the store in `dir` with the default limits.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        Self::open_with(dir.as_ref(), StoreOptions::default())
    }

    /// Opens or creates the store in `dir`: takes its lock, recovers from any crash and rebuilds
    /// the index.
    pub fn open_with(dir: &Path, options: StoreOptions) -> Result<Self, StoreError> {
        let store = Self::over(dir, options, None)?;
        store.lock()?;
        store.begin(WriteClaim::alone(&store.dir))?;
        Ok(store)
    }

    /// Opens the shared store in `dir` as cluster member `peer`.
    ///
    /// The store serves the data found by the last [scan](Self::look), and rejects writes until it
    /// [takes over](Self::take_over).
    pub fn share(dir: impl AsRef<Path>, peer: u64) -> Result<Self, StoreError> {
        Self::over(dir.as_ref(), StoreOptions::default(), Some(peer))
    }

    /// Opens a read-only view of the store in `dir`, without modifying it or disturbing its user.
    /// Data that is later added or moved is not visible.
    pub fn view(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        let dir = dir.as_ref();
        fs::metadata(dir).map_err(StoreError::io("access", dir))?;
        let writer = fence::highest(dir)?;
        let store = Self::over(dir, StoreOptions::default(), writer.map(|writer| writer.peer))?;
        let making = writer.map(|writer| fence::folder(dir).join(writer.to_string()));
        let projects = store.all_projects(making.as_slice())?;
        projects.iter().try_for_each(|project| project.view(writer, store.options.open_threads))?;
        Ok(store)
    }

    fn over(dir: &Path, options: StoreOptions, peer: Option<u64>) -> Result<Self, StoreError> {
        // Use an absolute path: file paths are sent to local clients, which have a different
        // working directory.
        let dir = std::path::absolute(dir).map_err(StoreError::io("find", dir))?;
        create_dir_durably(&dir)?;
        let is_there = format(&dir)?.is_some();
        Ok(Self {
            dir,
            options,
            peer,
            projects: RwLock::default(),
            right: RwLock::default(),
            looking: Mutex::default(),
            is_there: AtomicBool::new(is_there),
            lock: OnceLock::new(),
        })
    }

    /// Takes the store's lock, unless this process already holds it.
    fn lock(&self) -> Result<(), StoreError> {
        if self.lock.get().is_none() {
            // If two threads race, both acquire the lock and one releases its copy.
            let _ = self.lock.set(lock(&self.dir, self.peer.is_some())?);
        }
        Ok(())
    }

    /// Checks that the store is accessible. An error or a long delay means that its file system is
    /// unreachable.
    ///
    /// If the store was seen before, an empty directory in its place means that the file system is
    /// not mounted, and is an error.
    pub fn reach(&self) -> Result<(), StoreError> {
        list(&fence::folder(&self.dir))?;
        if format(&self.dir)?.is_some() {
            self.is_there.store(true, Ordering::Release);
        } else if self.is_there.load(Ordering::Acquire) {
            let gone = Error::new(
                ErrorKind::NotFound,
                "the store has disappeared; check that its directory is mounted",
            );
            return Err(StoreError::io("find the blob store in", &self.dir)(gone));
        }
        Ok(())
    }

    /// Indexes the packs that the current writer has added since the last call, so that a takeover
    /// is fast. Does nothing if this process is the writer.
    pub fn look(&self) -> Result<(), StoreError> {
        let _looking = self.looking.lock().unwrap_or_else(PoisonError::into_inner);
        if self.claim().is_some() {
            return Ok(());
        }
        self.all_projects(&[])?
            .iter()
            .try_for_each(|project| project.look(self.options.open_threads))
    }

    /// Makes this process the writer, as leader of `term` (1 or higher).
    ///
    /// On return, every write ever acknowledged is available, and the previous writer can no longer
    /// acknowledge writes, even if it does not know that yet. May be retried after an error. Does
    /// nothing for a standalone store.
    pub fn take_over(&self, term: u64) -> Result<(), StoreError> {
        match self.peer {
            Some(peer) => {
                self.reach()?;
                // Lock before raising the fence, which a standalone coordinator could otherwise
                // remove.
                self.lock()?;
                self.begin(WriteClaim::raise(&self.dir, FenceOwner { term, peer })?)
            }
            None => Ok(()),
        }
    }

    /// Returns the store's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns whether the store was opened as shared by a cluster.
    pub fn is_shared(&self) -> bool {
        self.peer.is_some()
    }

    /// Stops acknowledging writes of `term`, including those in flight, because this process is no
    /// longer the leader.
    pub fn resign(&self, term: u64) {
        let mut right = self.right.write().unwrap_or_else(PoisonError::into_inner);
        right.over = right.over.max(term);
        if let Some(claim) = right.claim.take_if(|claim| claim.term() <= term) {
            claim.resign();
        }
    }

    fn claim(&self) -> Option<Arc<WriteClaim>> {
        self.right.read().unwrap_or_else(PoisonError::into_inner).claim.clone()
    }

    fn begin(&self, claim: WriteClaim) -> Result<(), StoreError> {
        let _looking = self.looking.lock().unwrap_or_else(PoisonError::into_inner);
        let claim = Arc::new(claim);
        let begun = self.take_up(&claim);
        if begun.is_err() {
            // Some projects may already be using the claim, and `resign` could not revoke it when
            // the term ends.
            claim.resign();
        }
        begun
    }

    fn take_up(&self, claim: &Arc<WriteClaim>) -> Result<(), StoreError> {
        let before = claim.before()?;
        write_format(&self.dir, claim)?;
        let projects = self.all_projects(&before)?;
        claim.make_room(projects.iter().map(|project| &project.name))?;
        for project in projects {
            project.begin(claim, &before, self.options.open_threads)?;
        }
        claim.confirm()?;
        claim.sweep(&before);
        let mut right = self.right.write().unwrap_or_else(PoisonError::into_inner);
        if claim.is_shared() && claim.term() <= right.over {
            // The term ended during the takeover. Release the lock first, so that `resign` never
            // waits for the file system.
            drop(right);
            return Err(fenced_write_error(&self.dir));
        }
        right.claim = Some(Arc::clone(claim));
        Ok(())
    }

    /// Returns, sorted by name, the projects that have a project directory or a subdirectory in one
    /// of the writer directories `before`. After a power failure, either may be the only trace of a
    /// new project.
    fn all_projects(&self, before: &[PathBuf]) -> Result<Vec<Arc<ProjectStore>>, StoreError> {
        let mut names = BTreeSet::new();
        for folder in before.iter().chain([&self.dir.join("projects")]) {
            let found = list(folder)?;
            names.extend(found.iter().filter_map(|(name, _)| ProjectName::new(name).ok()));
        }
        let mut projects = self.projects.write().unwrap_or_else(PoisonError::into_inner);
        let known =
            |name| projects.entry(name).or_insert_with_key(|name| self.unseen(name)).clone();
        Ok(names.into_iter().map(known).collect())
    }

    fn unseen(&self, name: &ProjectName) -> Arc<ProjectStore> {
        Arc::new(ProjectStore::new(&self.dir, name, self.peer.unwrap_or(0), &self.options))
    }

    fn existing(&self, project: &ProjectName) -> Option<Arc<ProjectStore>> {
        self.projects.read().unwrap_or_else(PoisonError::into_inner).get(project).cloned()
    }

    /// Returns the project and its writer, creating the project if necessary.
    fn writer(
        &self,
        name: &ProjectName,
    ) -> Result<(Arc<ProjectStore>, Arc<ProjectWriter>), StoreError> {
        let claim = self.claim().ok_or_else(|| fenced_write_error(&self.dir))?;
        let project = self.existing(name).unwrap_or_else(|| {
            let mut projects = self.projects.write().unwrap_or_else(PoisonError::into_inner);
            projects.entry(name.clone()).or_insert_with(|| self.unseen(name)).clone()
        });
        let writer = match project.writer().filter(|writer| writer.can_serve_claim(&claim)) {
            Some(writer) => writer,
            // Everything that earlier writers acknowledged was recovered during the takeover.
            None => {
                // If the file system has been unmounted, the project would be created on the
                // underlying disk.
                claim.confirm()?;
                project.begin(&claim, &[], 1)?
            }
        };
        Ok((project, writer))
    }

    /// Returns the chunks among `chunks` that the project lacks, in the same order.
    pub fn find_missing(&self, project: &ProjectName, chunks: &[Digest]) -> Vec<Digest> {
        match self.existing(project) {
            Some(project) => project.missing(chunks),
            None => chunks.to_vec(),
        }
    }

    /// Returns the number of chunks in the project.
    pub fn chunk_count(&self, project: &ProjectName) -> usize {
        self.existing(project).map_or(0, |project| project.chunk_count())
    }

    /// Returns the size of the project's chunks on disk, in bytes.
    pub fn stored_bytes(&self, project: &ProjectName) -> u64 {
        self.existing(project).map_or(0, |project| project.stored_bytes())
    }

    /// Returns how much of a pack has been received.
    pub fn pack_status(
        &self,
        project: &ProjectName,
        pack: PackId,
    ) -> Result<PackStatus, StoreError> {
        match self.existing(project) {
            Some(project) => project.status(pack),
            None => Ok(PackStatus { complete: false, received_bytes: 0 }),
        }
    }

    /// Returns the file for a pack's partial upload. A client on the local fast path writes the
    /// pack there itself, then starts its upload at the end offset.
    pub fn part_file(&self, project: &ProjectName, pack: PackId) -> Result<PathBuf, StoreError> {
        self.writer(project)?.1.part_file(pack)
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
        let (project, writer) = self.writer(project)?;
        project.upload(&writer, pack, check(pack, index, size)?)
    }

    /// Stores small chunks and returns once they are durable. Concurrent calls share one fsync.
    pub fn put_chunks(
        &self,
        project: &ProjectName,
        chunks: Vec<Chunk>,
    ) -> Result<(), Arc<StoreError>> {
        let (project, writer) = self.writer(project)?;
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

    /// Flushes the project's journal to a pack, so that other coordinators find its chunks at their
    /// next [scan](Self::look) instead of only when the journal is full. The chunks are durable
    /// even if this fails.
    pub fn settle(&self, project: &ProjectName) -> Result<(), StoreError> {
        let (project, writer) = self.writer(project)?;
        project.settle(&writer)
    }

    /// Reads and verifies a blob.
    pub fn get_blob(&self, project: &ProjectName, id: &Digest) -> Result<Bytes, StoreError> {
        self.read_chunk(project, id)
    }

    /// Reads and verifies a chunk.
    pub fn read_chunk(&self, project: &ProjectName, id: &Digest) -> Result<Bytes, StoreError> {
        let project = self.existing(project).ok_or(StoreError::NotFound(*id))?;
        run_blocking(|| project.read(id))
    }

    /// Reads and verifies the first of `ids`, and as many of the following ones as are adjacent on
    /// disk, so that a file needs few reads. Returns at least one result unless `ids` is empty.
    pub fn read_run(
        &self,
        project: &ProjectName,
        ids: &[Digest],
    ) -> Vec<Result<Bytes, StoreError>> {
        match self.existing(project) {
            Some(project) => run_blocking(|| project.read_run(ids)),
            None => ids.first().map(|id| Err(StoreError::NotFound(*id))).into_iter().collect(),
        }
    }

    /// Returns the path of the file that holds a chunk, and the chunk's entry.
    pub fn place(&self, project: &ProjectName, id: &Digest) -> Option<(PathBuf, PackEntry)> {
        let project = self.existing(project)?;
        let (home, entry) = project.locate(id)?;
        Some((project.path(home), entry))
    }

    /// Returns a chunk source for reading the project's trees.
    pub fn source<'a>(&'a self, project: &'a ProjectName) -> StoreSource<'a> {
        StoreSource { store: self, project }
    }

    /// Reads the structure of the tree at `root`, without file contents.
    pub fn tree(&self, project: &ProjectName, root: Digest) -> Result<Tree, StoreError> {
        run_blocking(|| Tree::walk(&self.source(project), root, TreeLimits::default()))
    }

    /// Returns whether the store has every chunk of the tree at `root`: nodes, chunk lists and file
    /// data.
    ///
    /// Each node is read and verified once; file data is only looked up in the index. A corrupt
    /// chunk counts as missing.
    ///
    /// # Errors
    /// Fails if the tree is malicious or expands beyond the walk limits. Also fails if a node is
    /// temporarily unreadable ([`StoreError::is_transient`]), which does not mean that it must be
    /// uploaded again.
    pub fn has_tree(&self, project: &ProjectName, root: Digest) -> Result<bool, StoreError> {
        let Some(known) = self.existing(project) else { return Ok(false) };
        let has = |id: &Digest| known.contains(id);
        match run_blocking(|| {
            is_tree_complete(&self.source(project), root, TreeLimits::default(), has)
        }) {
            Err(StoreError::NotFound(_) | StoreError::Corrupt(_)) => Ok(false),
            answer => answer,
        }
    }

    /// Stores the union of several trees and returns its root. The result is durable on return.
    ///
    /// # Errors
    /// Fails if two trees conflict at a path ([`TreeError::Clash`](crate::tree::TreeError::Clash)),
    /// or if the store is currently unavailable.
    pub fn merge_trees(
        &self,
        project: &ProjectName,
        roots: &[Digest],
    ) -> Result<Digest, Arc<StoreError>> {
        let trees: Result<Vec<Tree>, StoreError> =
            roots.iter().map(|root| self.tree(project, *root)).collect();
        let merged = merge(&trees?).map_err(StoreError::from)?;
        run_blocking(|| self.put_chunks(project, merged.chunks))?;
        Ok(merged.root)
    }

    /// Returns the pack locations of the chunks of the tree at `root`. Chunks that are still in a
    /// journal are omitted.
    pub fn locate(&self, project: &ProjectName, root: Digest) -> Result<ChunkLocator, StoreError> {
        let tree = self.tree(project, root)?;
        let mut locator = ChunkLocator { version: 1, ..ChunkLocator::default() };
        let Some(project) = self.existing(project) else { return Ok(locator) };
        for chunk in tree.all_chunks() {
            let (home, entry) = project.locate(&chunk).ok_or(StoreError::NotFound(chunk))?;
            if let ChunkFile::Pack(pack) = home {
                let located = LocatedChunk { chunk, offset: entry.offset, length: entry.stored };
                locator.packs.entry(pack.to_string()).or_default().push(located);
            }
        }
        locator.packs.values_mut().for_each(|places| places.sort_by_key(|place| place.offset));
        Ok(locator)
    }

    /// Returns the action object `ac/KEY`, if it is still cached.
    pub fn ac_get(&self, project: &ProjectName, key: &Digest) -> Option<Vec<u8>> {
        let project = self.existing(project)?;
        let may_write = project.writer().is_some();
        run_blocking(|| {
            project.actions.lock().unwrap_or_else(PoisonError::into_inner).get(key, may_write)
        })
    }

    /// Stores the action object `ac/KEY`, evicting the least recently used objects if the size
    /// limit is exceeded.
    pub fn ac_put(
        &self,
        project: &ProjectName,
        key: &Digest,
        value: &[u8],
    ) -> Result<(), StoreError> {
        let (project, writer) = self.writer(project)?;
        writer.claim.confirm()?;
        project.actions.lock().unwrap_or_else(PoisonError::into_inner).put(key, value)
    }
}

fn lock(dir: &Path, is_shared: bool) -> Result<Option<Flock<std::fs::File>>, StoreError> {
    let path = dir.join("lock");
    let options = File::options().read(true).write(true).create(true).truncate(false).clone();
    let file = options.open(&path).map_err(StoreError::io("open", &path))?.into_file();
    let how =
        if is_shared { FlockArg::LockSharedNonblock } else { FlockArg::LockExclusiveNonblock };
    match Flock::lock(file, how) {
        Ok(lock) => Ok(Some(lock)),
        // Fencing protects a cluster's coordinators from each other even on file systems without
        // locks.
        Err((_, error)) if is_shared && error != Errno::EWOULDBLOCK => {
            tracing::warn!(%error, "failed to lock shared blob store; a standalone coordinator could also open it");
            Ok(None)
        }
        Err((_, error)) => Err(StoreError::of_failed_lock(dir, error)),
    }
}

/// Returns the store's format, or `None` if it has none yet. Fails if this version does not know
/// the format.
fn format(dir: &Path) -> Result<Option<String>, StoreError> {
    let path = dir.join("format");
    match fs::read_to_string(&path) {
        Ok(format) if format == FORMAT || format == SHARED_FORMAT => Ok(Some(format)),
        Ok(format) => Err(StoreError::Format(dir.to_owned(), format)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io("read", path)(error)),
    }
}

/// Returns whether `dir` contains a store. If it did before and no longer does, its file system is
/// not mounted.
pub fn store_exists(dir: &Path) -> bool {
    matches!(format(dir), Ok(Some(_)))
}

/// Writes the format file if necessary, before any data that requires that format.
fn write_format(dir: &Path, claim: &WriteClaim) -> Result<(), StoreError> {
    let known = format(dir)?;
    let needed = if claim.is_shared() { SHARED_FORMAT } else { FORMAT };
    if known.is_none() || (claim.is_shared() && known.as_deref() != Some(SHARED_FORMAT)) {
        // Use the writer's own directory: several coordinators may do this at once, and in
        // containers they may all have the same PID.
        let making = claim.own_folder().unwrap_or_else(|| dir.to_owned());
        write_atomic(&dir.join("format"), &making, &[needed.into()], true)?;
    }
    Ok(())
}

/// A `ChunkSource` that reads from one project of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreSource<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
}

impl ChunkSource for StoreSource<'_> {
    type Error = StoreError;
    fn chunk(&self, id: &Digest) -> Result<Bytes, StoreError> {
        self.store.read_chunk(self.project, id)
    }
}
