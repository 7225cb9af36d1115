//! Downloads a tree into a directory, using the local cache if there is one.

mod batches;
mod listing;
mod small_trees;

pub(super) use batches::batches;

use std::collections::HashMap;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::download_lane::{DownloadContext, DownloadJob, FailedDownload, LanePlan};
use super::{FetchCounter, ProgressCallback, ProgressMeter, RemoteStore, TransferError};
use crate::cache::{BlobCache, object_id};
use crate::chunk::Chunk;
use crate::files::{FileError, RootDir, check_name_clashes, reflink_file};
use crate::tree::{RelPath, Tree, TreeFile, TreeLimits, TreeLink};

/// Number of files written concurrently. A lane is one chunk stream and the thread that writes it.
const LANES: usize = 2;
/// Number of files that are planned together. It bounds the memory of a download.
const ROUND_FILES: usize = 32_768;
/// Maximum number of chunks queued for each lane's writer (backpressure): at most 4 MiB of file
/// chunks.
const QUEUED_CHUNKS_MAX: usize = 16;
/// Smaller downloads go over the network without probing for the local fast path, by which a client
/// on the coordinator's machine reads the store's files itself.
const LOCAL_READ_BYTES_MIN: u64 = 1 << 20;
/// Attempts to fetch a tree node that arrives corrupt. Nodes are read into memory and are never
/// larger than one chunk.
const NODE_TRIES: u32 = 2;
/// A step is *short* if it handles at most this many files, directories or tree nodes, of at most
/// `SHORT_STEP_BYTES_MAX` in total. Handing it to another thread would be much of its cost.
const SHORT_STEP_ENTRIES_MAX: usize = 16;
const SHORT_STEP_BYTES_MAX: u64 = 256 << 10;

/// Statistics of a completed download.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetchedTree {
    pub files: u64,
    /// Total size of all files in bytes.
    pub bytes: u64,
    /// Bytes of file content that came from the store rather than the cache.
    pub fetched_bytes: u64,
}

/// Downloads a project's trees.
#[derive(Clone)]
pub struct Downloader {
    remote: RemoteStore,
    cache: Option<Arc<BlobCache>>,
    may_fill_cache: bool,
    may_block: bool,
    limits: TreeLimits,
    on_progress: Option<ProgressCallback>,
    pub(super) counter: Arc<FetchCounter>,
}

impl std::fmt::Debug for Downloader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Downloader").field("remote", &self.remote).finish_non_exhaustive()
    }
}

impl Downloader {
    /// Creates a downloader that fetches from `remote`, without a cache.
    pub fn new(remote: RemoteStore) -> Self {
        let limits = TreeLimits::default();
        Self {
            remote,
            cache: None,
            may_fill_cache: true,
            may_block: false,
            limits,
            on_progress: None,
            counter: Arc::default(),
        }
    }

    /// Reads from `cache` where possible and adds downloaded data to it.
    ///
    /// Files are not cached if the local fast path is available and reflinks are not: caching would
    /// cost a second copy, and reading from the cache would be no cheaper.
    #[must_use]
    pub fn with_cache(mut self, cache: Arc<BlobCache>) -> Self {
        self = self.for_disk_of(&cache.dir);
        self.cache = Some(cache);
        self
    }

    /// Adds no file contents to the cache, but still reads from it.
    #[must_use]
    pub fn without_filling_cache(mut self) -> Self {
        self.may_fill_cache = false;
        self
    }

    /// Does short steps of file I/O on the caller's thread, which must be allowed to block.
    #[must_use]
    pub fn on_blocking_thread(mut self) -> Self {
        self.may_block = true;
        self
    }

    /// Rejects trees that exceed `limits`.
    #[must_use]
    pub fn with_limits(mut self, limits: TreeLimits) -> Self {
        self.limits = limits;
        self
    }

    /// Adds its work to `counter`.
    #[must_use]
    pub fn with_counter(mut self, counter: Arc<FetchCounter>) -> Self {
        self.counter = counter;
        self
    }

    /// Reports progress to the callback `on_progress`.
    #[must_use]
    pub fn with_progress(mut self, on_progress: ProgressCallback) -> Self {
        self.on_progress = Some(on_progress);
        self
    }

    /// Writes the tree at `root` into the directory `dest`, creating it if necessary.
    ///
    /// Fails if a file already exists, or the disk would take two names for the same. After an error,
    /// the caller must remove what was written; it contains only verified data.
    pub async fn fetch(&self, root: Digest, dest: &Path) -> Result<FetchedTree, TransferError> {
        let (tree, dir) = (self.clone().for_disk_of(dest).tree(root).await?, dest.to_owned());
        let check = move || check_name_clashes(&dir, tree.entry_paths()).map(|()| tree);
        let tree = blocking(check).await??;
        self.fetch_tree(&tree, &RelPath::default(), dest).await
    }

    /// Writes the entries of `tree` at or below `path` into `dest`, keeping their full paths within
    /// the tree. Fails if the target of a link is neither among them nor in `dest` already.
    pub async fn fetch_tree(
        &self,
        tree: &Tree,
        path: &RelPath,
        dest: &Path,
    ) -> Result<FetchedTree, TransferError> {
        let files: Vec<&TreeFile> = tree.files_below(path).collect();
        let fetched = self.fetch_files(&files, dirs_to_create(tree, path), dest).await?;
        create_links(tree, path, dest).await?;
        Ok(fetched)
    }

    /// Creates `dirs` in `dest`, in their order, and then writes `files` there. Fails like
    /// [`Self::fetch`].
    pub async fn fetch_files(
        &self,
        files: &[&TreeFile],
        dirs: Vec<RelPath>,
        dest: &Path,
    ) -> Result<FetchedTree, TransferError> {
        let bytes = files.iter().map(|file| file.size).sum();
        self.counter.begin(bytes);
        let (remote, context) = self.prepare(files, dirs, dest).await?;
        let context = Arc::new(context);
        for files in files.chunks(ROUND_FILES) {
            self.run_jobs(&remote, jobs_for(files), &context).await?;
        }

        let fetched_bytes = context.meter.progress().wire_bytes;
        Ok(FetchedTree { files: files.len() as u64, bytes, fetched_bytes })
    }

    /// Appends the rest of `file` to its copy in `dest`, which must consist of its first
    /// `chunks_present` chunks.
    pub async fn resume_file(
        &self,
        file: &TreeFile,
        chunks_present: usize,
        dest: &Path,
    ) -> Result<(), TransferError> {
        let rest = file.chunks.get(chunks_present..).unwrap_or_default().to_vec();
        let Some(first) = rest.first() else { return Ok(()) };
        let remote = self.remote.for_download(&first.id).await;
        let bytes = rest.iter().map(|chunk| u64::from(chunk.len)).sum();
        let meter = ProgressMeter::new(1, bytes, self.on_progress.clone());

        let (chunks_tx, mut chunks_rx) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let ids = rest.iter().map(|chunk| chunk.id).collect();
        let reading = remote.read_chunks_via_fast_path(ids, chunks_tx);

        let (dest, path) = (dest.to_owned(), file.path.clone());
        let write = move || {
            let mut out = RootDir::open(&dest)?.open_for_append(&path)?;
            for chunk in rest {
                let data = chunks_rx.blocking_recv().ok_or(TransferError::Aborted)?;
                if data.len() != chunk.len as usize || Digest::of(&data) != chunk.id {
                    return Err(TransferError::Corrupt { chunk: chunk.id, path: path.to_string() });
                }
                out.write_all(&data).map_err(|source| FileError::Io {
                    operation: "write",
                    path: dest.join(path.as_str()),
                    source,
                })?;
                let (files, bytes, wire_bytes) = (0, data.len() as u64, data.len() as u64);
                meter.add(files, bytes, wire_bytes);
            }
            Ok(())
        };
        let writing = async { blocking(write).await? };

        futures::try_join!(reading, writing).map(drop)
    }

    /// Runs blocking `work`, on another thread unless it is short and this one may block.
    async fn run_step<T: Send + 'static>(
        &self,
        is_short: bool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, TransferError> {
        Ok(if is_short && self.may_block { work() } else { blocking(work).await? })
    }

    async fn run_jobs(
        &self,
        remote: &RemoteStore,
        jobs: Vec<DownloadJob>,
        context: &Arc<DownloadContext>,
    ) -> Result<(), TransferError> {
        let failed = self.run_round(remote, jobs, context, self.cache.as_ref()).await?;

        // Retry without the cache or the local fast path. The store then reads the chunks
        // itself, so it detects corruption and may find another copy.
        let retry_jobs = failed.into_iter().map(|failed| failed.job).collect();
        let remote = remote.clone().without_local_fast_path();
        match self.run_round(&remote, retry_jobs, context, None).await?.into_iter().next() {
            Some(FailedDownload { job, chunk }) => {
                Err(TransferError::Corrupt { chunk, path: job.path.to_string() })
            }
            None => Ok(()),
        }
    }

    /// Runs `jobs` in parallel lanes, reusing chunks from `cache` if given. Returns the jobs that must
    /// be retried.
    async fn run_round(
        &self,
        remote: &RemoteStore,
        jobs: Vec<DownloadJob>,
        context: &Arc<DownloadContext>,
        cache: Option<&Arc<BlobCache>>,
    ) -> Result<Vec<FailedDownload>, TransferError> {
        let sizes = || {
            jobs.iter().flat_map(|job| std::iter::repeat_n(job.size, job.destinations.len().max(1)))
        };
        let is_short = sizes().count() <= SHORT_STEP_ENTRIES_MAX
            && sizes().sum::<u64>() <= SHORT_STEP_BYTES_MAX;

        let lanes = distribute_across_lanes(jobs).into_iter().map(|jobs| async {
            let cache = cache.cloned();
            let plan = self.run_step(is_short, move || LanePlan::new(jobs, cache.as_ref())).await?;

            let (chunks_tx, chunks_rx) = mpsc::channel(QUEUED_CHUNKS_MAX);
            let reading = remote.read_chunks_via_fast_path(plan.chunks_to_fetch.clone(), chunks_tx);
            // A writer that waits for chunks must not block the thread that reads them.
            let is_short = is_short && plan.chunks_to_fetch.is_empty();
            let (context, cancel) = (context.clone(), CancellationToken::new());
            let _cancel_on_drop = cancel.clone().drop_guard();
            let writing = async {
                self.run_step(is_short, move || context.run(plan, chunks_rx, &cancel)).await?
            };
            let ((), failed) = futures::try_join!(reading, writing)?;
            Ok::<_, TransferError>(failed)
        });
        Ok(futures::future::try_join_all(lanes).await?.into_iter().flatten().collect())
    }

    /// Creates `dirs` in `dest`, and chooses the route to the store for `files`.
    async fn prepare(
        &self,
        files: &[&TreeFile],
        dirs: Vec<RelPath>,
        dest: &Path,
    ) -> Result<(RemoteStore, DownloadContext), TransferError> {
        let bytes = files.iter().map(|file| file.size).sum();
        let meter = ProgressMeter::new(files.len() as u64, bytes, self.on_progress.clone());
        let first_chunk = files.iter().find_map(|file| file.chunks.first());
        let remote = match first_chunk {
            Some(chunk) if bytes >= LOCAL_READ_BYTES_MIN => {
                self.remote.for_download(&chunk.id).await
            }
            _ => self.remote.clone().without_local_fast_path(),
        };

        let (dest, cache, counter) = (dest.to_owned(), self.cache.clone(), self.counter.clone());
        let may_fill_cache = self.may_fill_cache;
        self.run_step(dirs.len() <= SHORT_STEP_ENTRIES_MAX, move || {
            let dest = RootDir::create(&dest)?;
            for dir in &dirs {
                dest.create_dir(dir)?;
            }

            let can_reflink = cache.as_ref().is_some_and(|cache| can_reflink(cache, &dest));
            let fills_cache = may_fill_cache && (can_reflink || !remote.may_use_local_fast_path());
            let shared = None;
            Ok((
                remote,
                DownloadContext { dest, cache, can_reflink, fills_cache, shared, meter, counter },
            ))
        })
        .await?
    }

    /// Returns verified tree nodes from the cache or the store. A corrupt node is requested once
    /// more.
    async fn fetch_nodes(&self, ids: Vec<Digest>) -> Result<HashMap<Digest, Bytes>, TransferError> {
        let cache = self.cache.clone();
        let is_short = ids.len() <= SHORT_STEP_ENTRIES_MAX;
        let read_cached = move || {
            let (mut nodes, mut missing) = (HashMap::new(), Vec::new());
            for id in ids {
                match cache.as_ref().and_then(|cache| cache.get(&id)) {
                    Some(data) => drop(nodes.insert(id, data)),
                    None => missing.push(id),
                }
            }
            (nodes, missing)
        };
        let (mut nodes, mut missing) = self.run_step(is_short, read_cached).await?;
        self.counter.step();

        for _ in 0..NODE_TRIES {
            if missing.is_empty() {
                break;
            }

            let (chunks_tx, mut chunks_rx) = mpsc::channel(QUEUED_CHUNKS_MAX);
            let reading = self.remote.read_chunks(missing.clone(), chunks_tx);
            let collecting = async {
                let mut corrupt = Vec::new();
                for id in missing {
                    let Some(data) = chunks_rx.recv().await else {
                        return Err(TransferError::Aborted);
                    };
                    if Digest::of(&data) != id {
                        corrupt.push(id);
                        continue;
                    }
                    nodes.insert(id, data.clone());
                    self.counter.step();
                    self.cache_tree_node(Chunk { id, data }).await?;
                }
                Ok(corrupt)
            };
            let ((), corrupt) = futures::try_join!(reading, collecting)?;
            missing = corrupt;
        }

        match missing.first() {
            None => Ok(nodes),
            Some(&chunk) => Err(TransferError::Corrupt { chunk, path: "the tree".into() }),
        }
    }

    async fn cache_tree_node(&self, node: Chunk) -> Result<(), TransferError> {
        let Some(cache) = self.cache.clone() else { return Ok(()) };
        blocking(move || {
            if let Err(error) = cache.put(&node) {
                tracing::warn!(%error, "failed to cache tree node");
            }
        })
        .await?;
        Ok(())
    }
}

/// Creates the links of `tree` at or below `path`. They must come last, so that nothing is written
/// while one exists.
pub(super) async fn create_links<C>(
    tree: &Tree<C>,
    path: &RelPath,
    dest: &Path,
) -> Result<(), TransferError> {
    let is_wanted = |link: &&TreeLink| Path::new(link.path.as_str()).starts_with(path.as_str());
    let links: Vec<TreeLink> = tree.links.iter().filter(is_wanted).cloned().collect();
    if !links.is_empty() {
        let dest = RootDir::open(dest)?;
        let create = move |link: &TreeLink| dest.create_link(&link.path, &link.target);
        blocking(move || links.iter().try_for_each(create)).await??;
    }
    Ok(())
}

/// Returns one job for each distinct content among `files`, in their order.
fn jobs_for(files: &[&TreeFile]) -> Vec<DownloadJob> {
    let mut jobs = Vec::<DownloadJob>::new();
    let mut positions = HashMap::new();
    for file in files {
        let position = *positions.entry(object_id(&file.chunks)).or_insert_with_key(|id| {
            jobs.push(DownloadJob::new(*id, (*file).clone()));
            jobs.len() - 1
        });
        jobs[position].destinations.push((file.path.clone(), file.executable));
    }
    jobs
}

/// Returns the tree's directories above, at and below `path`, parents before children.
pub(super) fn dirs_to_create<C>(tree: &Tree<C>, path: &RelPath) -> Vec<RelPath> {
    let is_on_path = |dir: &RelPath| {
        let (dir, path) = (dir.as_str(), path.as_str());
        let is_within = |inner: &str, outer: &str| {
            outer.is_empty()
                || inner == outer
                || inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('/'))
        };
        is_within(dir, path) || is_within(path, dir)
    };

    let mut dirs: Vec<RelPath> = tree.dirs.iter().filter(|dir| is_on_path(dir)).cloned().collect();
    dirs.sort_by_key(|dir| dir.components().count());
    dirs
}

/// Distributes jobs across lanes, so that the lanes finish at about the same time. Large files go
/// first, by size. Each lane then gets a consecutive range of the small files, which lie in the
/// packs in that order.
fn distribute_across_lanes(jobs: Vec<DownloadJob>) -> Vec<Vec<DownloadJob>> {
    /// Fixed overhead per file, expressed in bytes.
    const FILE_OVERHEAD_BYTES: u64 = 32 << 10;
    const LARGE_BYTES: u64 = 1 << 20;

    let cost =
        |job: &DownloadJob| job.size + FILE_OVERHEAD_BYTES * job.destinations.len().max(1) as u64;
    let load_per_lane = jobs.iter().map(cost).sum::<u64>().div_ceil(LANES as u64);
    let mut lanes: Vec<(u64, Vec<DownloadJob>)> = (0..LANES).map(|_| (0, Vec::new())).collect();

    let (mut large, small): (Vec<_>, Vec<_>) =
        jobs.into_iter().partition(|job| job.size >= LARGE_BYTES);
    large.sort_by_key(|job| std::cmp::Reverse(job.size));
    for job in large {
        let (load, lane_jobs) =
            lanes.iter_mut().min_by_key(|(load, _)| *load).expect("there is at least one lane");
        *load += cost(&job);
        lane_jobs.push(job);
    }

    for job in small {
        let lane_index =
            lanes.iter().position(|(load, _)| *load < load_per_lane).unwrap_or(LANES - 1);
        let (load, lane_jobs) = &mut lanes[lane_index];
        *load += cost(&job);
        lane_jobs.push(job);
    }

    lanes.into_iter().map(|(_, jobs)| jobs).filter(|jobs| !jobs.is_empty()).collect()
}

/// Probes whether files can be reflinked from the cache to the destination.
fn can_reflink(cache: &Arc<BlobCache>, dest: &RootDir) -> bool {
    let probe = || -> Option<()> {
        let mut cached_file = cache.writer(4096).ok()??;
        cached_file.write(&[1; 4096]).ok()?;
        let name = RelPath::parse(".runyard-probe").ok()?;
        let executable = false;
        let dest_file = dest.create_file(&name, executable).ok()?;
        let reflink_result = reflink_file(cached_file.file(), &dest_file);
        dest.remove_file(&name).ok()?;
        // Other errors may be transient, or depend on the destination.
        if reflink_result
            .as_ref()
            .is_err_and(|error| error.raw_os_error() == Some(nix::libc::EOPNOTSUPP))
        {
            cache.lacks_reflinks.store(true, Ordering::Relaxed);
        }
        reflink_result.ok()
    };
    !cache.lacks_reflinks.load(Ordering::Relaxed) && probe().is_some()
}
