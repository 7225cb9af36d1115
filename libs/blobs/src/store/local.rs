//! The store of all projects.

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
use super::durable::{list, make_dir, write_atomic};
use super::fence::{self, FenceOwner, WriteClaim, fenced};
use super::index::ChunkFile;
use super::project::{ProjectStore, ProjectWriter};
use super::upload::check;
use super::{ChunkLocator, LocatedChunk, PackStatus, PackUpload, StoreError};
use crate::chunk::Chunk;
use crate::pack::{PackEntry, PackId};
use crate::tree::{ChunkSource, Tree, TreeLimits, is_tree_complete, merge};

const FORMAT: &str = "runyard blobs 1\n";
/// A store that was written by one of several. What they leave in their folders, an older version would not see.
const SHARED_FORMAT: &str = "runyard blobs 2\n";

/// Limits of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// Bytes of action objects per project.
    pub action_bytes_max: u64,
    /// Packs that arrive at once per project.
    pub uploads_max: usize,
    /// Bytes per project of packs that arrived in part and that nobody sends any more; the oldest go.
    pub part_bytes_max: u64,
    /// Threads that read footers at opening.
    pub open_threads: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        let open_threads = std::thread::available_parallelism().map_or(2, |n| n.get().min(8));
        Self { action_bytes_max: 256 << 20, uploads_max: 64, part_bytes_max: 8 << 30, open_threads }
    }
}

/// A store on a disk, or on a file system that the peers of a group share. Its calls block; all may be made from
/// many threads at once. Those that read hold up no other task where a task makes them.
#[derive(Debug)]
pub struct LocalStore {
    dir: PathBuf,
    options: StoreOptions,
    /// Who this process is among those that share the store; `None`: it has it alone.
    peer: Option<u64>,
    projects: RwLock<HashMap<ProjectName, Arc<ProjectStore>>>,
    right: RwLock<ClaimState>,
    /// Whoever looks for what others wrote.
    looking: Mutex<()>,
    /// Whether this process has ever seen the store's files.
    is_there: AtomicBool,
    /// Held from the first writing on, until this is dropped. Those who share the store hold it together, against one that
    /// wants it alone; who only reads needs none. `None` in it: the file system has no locks.
    lock: OnceLock<Option<Flock<std::fs::File>>>,
}

#[derive(Debug, Default)]
struct ClaimState {
    /// By what this process writes; none as long as another one does.
    claim: Option<Arc<WriteClaim>>,
    /// The last term in which this process led and does no more.
    over: u64,
}

impl LocalStore {
    /// Opens or creates the store in `dir` with the default limits.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        Self::open_with(dir.as_ref(), StoreOptions::default())
    }

    /// Opens or creates the store in `dir`: takes its lock, clears what a crash left, rebuilds the index.
    pub fn open_with(dir: &Path, options: StoreOptions) -> Result<Self, StoreError> {
        let store = Self::over(dir, options, None)?;
        store.lock()?;
        store.begin(WriteClaim::alone(&store.dir))?;
        Ok(store)
    }

    /// Opens the store in `dir` as `peer`, one of several that share it. It has what was found at the last
    /// [look](Self::look), and refuses writes until it [takes over](Self::take_over).
    pub fn share(dir: impl AsRef<Path>, peer: u64) -> Result<Self, StoreError> {
        Self::over(dir.as_ref(), StoreOptions::default(), Some(peer))
    }

    /// Opens the store in `dir` as it is now, to be read. Whoever uses it is not disturbed, and nothing is changed there; what
    /// he moves or puts there later is not seen.
    pub fn view(dir: impl AsRef<Path>) -> Result<Self, StoreError> {
        let dir = dir.as_ref();
        fs::metadata(dir).map_err(StoreError::io("look into", dir))?;
        let writer = fence::highest(dir)?;
        let store = Self::over(dir, StoreOptions::default(), writer.map(|writer| writer.peer))?;
        let making = writer.map(|writer| fence::folder(dir).join(writer.to_string()));
        let projects = store.all_projects(making.as_slice())?;
        projects.iter().try_for_each(|project| project.view(writer, store.options.open_threads))?;
        Ok(store)
    }

    fn over(dir: &Path, options: StoreOptions, peer: Option<u64>) -> Result<Self, StoreError> {
        // Its files are named to clients on the same machine, who have a working directory of their own.
        let dir = std::path::absolute(dir).map_err(StoreError::io("find", dir))?;
        make_dir(&dir)?;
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

    /// Takes the store's lock, unless it is held.
    fn lock(&self) -> Result<(), StoreError> {
        if self.lock.get().is_none() {
            // Of two that come at once both get it, and one gives it back.
            let _ = self.lock.set(lock(&self.dir, self.peer.is_some())?);
        }
        Ok(())
    }

    /// Whether the store can be seen from here: an error, or no answer for long, says that its file system is out of
    /// reach. A store that was there stays, so an empty folder in its place is no new one: nothing is mounted there.
    pub fn reach(&self) -> Result<(), StoreError> {
        list(&fence::folder(&self.dir))?;
        if format(&self.dir)?.is_some() {
            self.is_there.store(true, Ordering::Release);
        } else if self.is_there.load(Ordering::Acquire) {
            let gone =
                Error::new(ErrorKind::NotFound, "the store was there; is its folder mounted?");
            return Err(StoreError::io("find the blob store in", &self.dir)(gone));
        }
        Ok(())
    }

    /// Learns of what the peer that writes has written since, so that taking over is quick. Does nothing where
    /// this one writes.
    pub fn look(&self) -> Result<(), StoreError> {
        let _looking = self.looking.lock().unwrap_or_else(PoisonError::into_inner);
        if self.claim().is_some() {
            return Ok(());
        }
        self.all_projects(&[])?
            .iter()
            .try_for_each(|project| project.look(self.options.open_threads))
    }

    /// Writes from now on, as the leader of a term (1 or higher). All that was ever acknowledged is there when
    /// this returns, and whoever wrote before acknowledges nothing any more, though it may not know it yet.
    /// After an error it can be tried again. A store that this process has alone needs none of it.
    pub fn take_over(&self, term: u64) -> Result<(), StoreError> {
        match self.peer {
            Some(peer) => {
                self.reach()?;
                // Before the fence: who has the store alone may take that down.
                self.lock()?;
                self.begin(WriteClaim::raise(&self.dir, FenceOwner { term, peer })?)
            }
            None => Ok(()),
        }
    }

    /// Where it lies.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether it was opened as one that several share.
    pub fn is_shared(&self) -> bool {
        self.peer.is_some()
    }

    /// Acknowledges no more writes of a term, those that are under way among them: another one leads, or nobody.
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
            // Some projects may write by it already, and nobody else could end that with the term.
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
            // It took so long that the term is over. Whoever resigns must not wait for the file system.
            drop(right);
            return Err(fenced(&self.dir));
        }
        right.claim = Some(Arc::clone(claim));
        Ok(())
    }

    /// Those whose folders are there, and those in which writers `before` left something, in order: when the power fails,
    /// either may be all that stays of a new one.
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

    /// The project, made if it is not there, and what to write by.
    fn writer(
        &self,
        name: &ProjectName,
    ) -> Result<(Arc<ProjectStore>, Arc<ProjectWriter>), StoreError> {
        let claim = self.claim().ok_or_else(|| fenced(&self.dir))?;
        let project = self.existing(name).unwrap_or_else(|| {
            let mut projects = self.projects.write().unwrap_or_else(PoisonError::into_inner);
            projects.entry(name.clone()).or_insert_with(|| self.unseen(name)).clone()
        });
        let writer = match project.writer().filter(|writer| writer.is_for(&claim)) {
            Some(writer) => writer,
            // What a writer before acknowledged was there when this one took over.
            None => {
                // Where the folder is not mounted any more, it would be made on the disk below.
                claim.confirm()?;
                project.begin(&claim, &[], 1)?
            }
        };
        Ok((project, writer))
    }

    /// Those of `chunks` that the project lacks, in their order.
    pub fn find_missing(&self, project: &ProjectName, chunks: &[Digest]) -> Vec<Digest> {
        match self.existing(project) {
            Some(project) => project.missing(chunks),
            None => chunks.to_vec(),
        }
    }

    /// How many chunks the project has.
    pub fn chunk_count(&self, project: &ProjectName) -> usize {
        self.existing(project).map_or(0, |project| project.chunk_count())
    }

    /// What the project's chunks take on disk, in bytes.
    pub fn stored_bytes(&self, project: &ProjectName) -> u64 {
        self.existing(project).map_or(0, |project| project.stored_bytes())
    }

    /// How much of a pack has arrived.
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

    /// The file that a pack's bytes are to lie in, for an uploader who writes them there himself before he begins
    /// its upload at their end.
    pub fn part_file(&self, project: &ProjectName, pack: PackId) -> Result<PathBuf, StoreError> {
        self.writer(project)?.1.part_file(pack)
    }

    /// Begins or goes on with the upload of a pack of `size` bytes, named by its index: each chunk is verified
    /// when it has come, so that nothing is read again at the end.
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

    /// Stores small chunks; returns when they are durable. Calls at the same time share one sync.
    pub fn put_chunks(
        &self,
        project: &ProjectName,
        chunks: Vec<Chunk>,
    ) -> Result<(), Arc<StoreError>> {
        let (project, writer) = self.writer(project)?;
        project.put(&writer, chunks)
    }

    /// Stores one blob (a manifest, record or segment; not empty); durable when it returns.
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

    /// Lets others that share the store find what was put here so far: with their next [look](Self::look), where small chunks
    /// would else wait until there are many. What was put is durable, whatever this says.
    pub fn settle(&self, project: &ProjectName) -> Result<(), StoreError> {
        let (project, writer) = self.writer(project)?;
        project.settle(&writer)
    }

    /// A blob's verified bytes.
    pub fn get_blob(&self, project: &ProjectName, id: &Digest) -> Result<Bytes, StoreError> {
        self.read_chunk(project, id)
    }

    /// A chunk's verified bytes.
    pub fn read_chunk(&self, project: &ProjectName, id: &Digest) -> Result<Bytes, StoreError> {
        let project = self.existing(project).ok_or(StoreError::NotFound(*id))?;
        run_blocking(|| project.read(id))
    }

    /// The first of `ids`, and those that lie behind it on disk in the same order, verified: at least one
    /// answer, if there are ids. So a file comes back in few readings.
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

    /// The file that a chunk lies in, and where in it.
    pub fn place(&self, project: &ProjectName, id: &Digest) -> Option<(PathBuf, PackEntry)> {
        let project = self.existing(project)?;
        let (home, entry) = project.locate(id)?;
        Some((project.path(home), entry))
    }

    /// The chunks that trees are read from.
    pub fn source<'a>(&'a self, project: &'a ProjectName) -> StoreSource<'a> {
        StoreSource { store: self, project }
    }

    /// Reads the tree at `root`, without its files' bytes.
    pub fn tree(&self, project: &ProjectName, root: Digest) -> Result<Tree, StoreError> {
        run_blocking(|| Tree::walk(&self.source(project), root, TreeLimits::default()))
    }

    /// Whether every chunk of the tree at `root` is in the store: nodes, lists and bytes.
    ///
    /// Nodes are read and verified, each once, bytes are looked up. Damage counts as absence. A tree that is
    /// evil, or unfolds to more than a walk takes, is an error; so is a node that cannot be read now
    /// ([`StoreError::is_transient`]), which is no absence: nobody needs to send anything again.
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

    /// Stores one tree with all that is in several; durable when it returns its root.
    ///
    /// # Errors
    /// Two of them want one path for themselves ([`TreeError::Clash`](crate::tree::TreeError::Clash)), or the store can't do it now.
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

    /// Where the chunks of the tree at `root` lie. Chunks still in a journal have no pack yet: not listed.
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

    /// The action object `ac/KEY`, if the cache still has it.
    pub fn ac_get(&self, project: &ProjectName, key: &Digest) -> Option<Vec<u8>> {
        let project = self.existing(project)?;
        let may_write = project.writer().is_some();
        run_blocking(|| {
            project.actions.lock().unwrap_or_else(PoisonError::into_inner).get(key, may_write)
        })
    }

    /// Stores the action object `ac/KEY`; the least recently used go when there are too many bytes.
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
        // The fence guards them, on file systems without locks too.
        Err((_, error)) if is_shared && error != Errno::EWOULDBLOCK => {
            tracing::warn!(%error, "the shared blob store can't be locked against a coordinator alone");
            Ok(None)
        }
        Err(_) => Err(StoreError::InUse(dir.to_owned())),
    }
}

/// The store's format, if it has one by now; an error for one that this version does not know.
fn format(dir: &Path) -> Result<Option<String>, StoreError> {
    let path = dir.join("format");
    match fs::read_to_string(&path) {
        Ok(format) if format == FORMAT || format == SHARED_FORMAT => Ok(Some(format)),
        Ok(format) => Err(StoreError::Format(dir.to_owned(), format)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::io("read", path)(error)),
    }
}

/// Whether there is a store in `dir`. In the place of one that was there, an empty folder says that nothing is mounted.
pub fn store_exists(dir: &Path) -> bool {
    matches!(format(dir), Ok(Some(_)))
}

/// Says the format before anything is written that needs it.
fn write_format(dir: &Path, claim: &WriteClaim) -> Result<(), StoreError> {
    let known = format(dir)?;
    let needed = if claim.is_shared() { SHARED_FORMAT } else { FORMAT };
    if known.is_none() || (claim.is_shared() && known.as_deref() != Some(SHARED_FORMAT)) {
        // Several may do so at once, and in their containers they may all have the same process id.
        let making = claim.own_folder().unwrap_or_else(|| dir.to_owned());
        write_atomic(&dir.join("format"), &making, &[needed.into()], true)?;
    }
    Ok(())
}

/// A project of a store, as a source of chunks.
#[derive(Debug, Clone, Copy)]
pub struct StoreSource<'a> {
    store: &'a LocalStore,
    project: &'a ProjectName,
}

impl ChunkSource for StoreSource<'_> {
    type Error = StoreError;
    fn chunk(&self, id: &Digest) -> Result<Bytes, StoreError> {
        self.store.read_chunk(self.project, id)
    }
}
