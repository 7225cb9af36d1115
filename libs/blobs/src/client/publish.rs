//! Publishes files as a tree in the store. Chunks that the store already has are not uploaded, and
//! unchanged files are not even read.
//!
//! The pipeline is: readers (blocking) → missing-chunk queries → packer (blocking) → uploads.
//! Bounded queues between the steps provide backpressure. Memory grows with the number of files, but
//! not with their sizes.

mod measure;
mod nodes;
mod unchanged;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use runyard_transport::task::blocking;
use runyard_types::Digest;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use self::unchanged::find_unchanged;
use super::chunk_batch::{ChunkBatch, TreeNodes};
use super::packer::{UploadUnit, pack_for_upload};
use super::reader::{ChunkedFile, ReadQueue};
use super::{ProgressCallback, ProgressMeter, RemoteStore, TransferError};
use crate::cache::{BlobCache, LARGE_TREE_BYTES_MIN, RECENT_USE_MS};
use crate::chunk::Chunk;
use crate::files::{
    FileError, FileListing, RootDir, ScanLimits, ScanOptions, SkippedEntry, StatCache, scan_code,
    scan_dir_with, scan_paths_with, scan_user_path,
};
use crate::tree::{BuiltTree, RelPath, TreeBuilder, TreeLimits};

pub use measure::{MeasuredFile, MeasuredTree};

/// Number of threads that read and hash files.
const READER_THREADS: usize = 2;
/// Maximum concurrent `FindMissing` requests, each covering about 4 MiB of chunks. Several are
/// needed because they queue behind pack uploads on the same connection.
const FIND_MISSING_CONCURRENCY: usize = 8;
/// Maximum packs in flight, so that one is transferred while another is fsynced.
const UPLOAD_CONCURRENCY: usize = 6;
/// The number of recent chunks that are remembered to skip duplicates. It exceeds what can be in
/// flight, so the store knows the earlier ones.
const SEEN_CHUNKS_MAX: usize = 450_000;
/// Maximum size of a code snapshot. The coordinator holds its chunk lists in memory for cache keys.
const CODE_BYTES_MAX: u64 = 1_536 << 30;

/// The result of publishing a tree.
#[derive(Debug, Clone)]
pub struct PublishedTree {
    pub root: Digest,
    /// Total size of all files in bytes.
    pub bytes: u64,
    pub files: u64,
    /// Number of bytes uploaded.
    pub uploaded_bytes: u64,
    /// Uncompressed size of the file content that the store lacked.
    pub new_bytes: u64,
    /// Number of files that were not read because the stat cache showed them unchanged.
    pub unchanged_files: u64,
    /// Entries that a code snapshot omitted because they are not regular files.
    pub skipped: Vec<SkippedEntry>,
}

/// A tree whose chunks are all stored or on their way.
struct ChunkedTree {
    root: Digest,
    files: Vec<ChunkedFile>,
    /// The number of leading `files` that were not read.
    unchanged_files: usize,
}

/// Uploads files to a project's blob store.
#[derive(Clone)]
pub struct Uploader {
    remote: RemoteStore,
    limits: ScanLimits,
    options: ScanOptions,
    stat_cache: Option<PathBuf>,
    cache: Option<Arc<BlobCache>>,
    rejects_changes: bool,
    on_progress: Option<ProgressCallback>,
}

impl std::fmt::Debug for Uploader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uploader").field("remote", &self.remote).finish_non_exhaustive()
    }
}

impl Uploader {
    /// Creates an uploader that publishes to `remote`.
    pub fn new(remote: RemoteStore) -> Self {
        Self {
            remote,
            limits: ScanLimits::default(),
            options: ScanOptions::default(),
            stat_cache: None,
            cache: None,
            rejects_changes: false,
            on_progress: None,
        }
    }

    /// Rejects input that exceeds `limits`.
    #[must_use]
    pub fn with_limits(mut self, limits: ScanLimits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets the options of [`Self::publish_dir`] and [`Self::publish_paths`].
    #[must_use]
    pub fn with_scan_options(mut self, options: ScanOptions) -> Self {
        self.options = options;
        self
    }

    /// Keeps a stat cache in `file`, so that unchanged files are not read again. Use a separate
    /// file for each published root.
    #[must_use]
    pub fn with_stat_cache(mut self, file: PathBuf) -> Self {
        self.stat_cache = Some(file);
        self
    }

    /// Keeps the files of a large tree in `cache`, if there is space for all of them.
    #[must_use]
    pub fn with_cache(mut self, cache: Arc<BlobCache>) -> Self {
        self.cache = Some(cache);
        self
    }

    /// Fails if a file's metadata differs from its listing once the file has been read.
    #[must_use]
    pub fn rejecting_changes(mut self) -> Self {
        self.rejects_changes = true;
        self
    }

    /// Reports progress to the callback `on_progress`.
    #[must_use]
    pub fn with_progress(mut self, on_progress: ProgressCallback) -> Self {
        self.on_progress = Some(on_progress);
        self
    }

    /// Publishes `path` below `root`: a directory's contents, or a single file under its name.
    ///
    /// Nothing outside `root` is read. Pipes, sockets, devices and, by default, symlinks are
    /// rejected with an error that names them.
    pub async fn publish_dir(
        &self,
        root: &Path,
        path: &RelPath,
    ) -> Result<PublishedTree, TransferError> {
        let (root, path, limits) = (root.to_owned(), path.clone(), self.limits);
        let options = self.options.clone();
        let scan = move || scan_dir_with(RootDir::open(&root)?, &path, limits, &options);
        self.publish(blocking(scan).await??).await
    }

    /// Publishes a local path given by the user.
    ///
    /// If `path` is a symlink, it is followed. Symlinks below it become copies of their targets if
    /// those are also inside it; others are rejected with an error that names them.
    pub async fn publish_user_path(&self, path: &Path) -> Result<PublishedTree, TransferError> {
        let (path, limits) = (path.to_owned(), self.limits);
        self.publish(blocking(move || scan_user_path(&path, limits)).await??).await
    }

    /// Publishes the given files and directories below `root`, keeping their paths.
    pub async fn publish_paths(
        &self,
        root: &Path,
        paths: &[RelPath],
    ) -> Result<PublishedTree, TransferError> {
        let (root, paths, limits) = (root.to_owned(), paths.to_owned(), self.limits);
        let options = self.options.clone();
        let scan = move || scan_paths_with(RootDir::open(&root)?, &paths, limits, &options);
        self.publish(blocking(scan).await??).await
    }

    /// Publishes the code in `dir`, as [`scan_code`] lists it.
    pub async fn snapshot_code(&self, dir: &Path) -> Result<PublishedTree, TransferError> {
        self.publish(self.list_code(dir).await?).await
    }

    async fn list_code(&self, dir: &Path) -> Result<FileListing, TransferError> {
        let (dir, limits) = (dir.to_owned(), self.limits);
        let listing = blocking(move || scan_code(&dir, limits)).await??;
        listing
            .check_tree_limits(&TreeLimits { bytes: CODE_BYTES_MAX, ..TreeLimits::default() })?;
        Ok(listing)
    }

    /// Publishes the files in `listing`.
    ///
    /// # Cancel safety
    /// Dropping the future leaves at most incomplete packs behind, which are invisible to readers.
    pub async fn publish(
        &self,
        listing: impl Into<Arc<FileListing>>,
    ) -> Result<PublishedTree, TransferError> {
        let listing: Arc<FileListing> = listing.into();
        listing.check_tree_limits(&TreeLimits::default())?;

        let meter = ProgressMeter::new(
            listing.files.len() as u64,
            listing.bytes(),
            self.on_progress.clone(),
        );

        let (chunks_tx, chunks_rx) = mpsc::channel(8);
        let (missing_tx, missing_rx) = mpsc::channel(4);
        let (units_tx, units_rx) = mpsc::channel(2);
        let nodes = Arc::new(TreeNodes::default());
        let packing = async { blocking(move || pack_for_upload(missing_rx, &units_tx)).await? };
        let reading = self.read_files(&listing, &meter, chunks_tx, &nodes);
        let filtering = self.filter_missing(chunks_rx, missing_tx, &nodes);
        let sending = self.upload_units(units_rx, &meter);
        let (tree, new_bytes, (), ()) = futures::try_join!(reading, filtering, packing, sending)?;

        Ok(PublishedTree {
            root: tree.root,
            bytes: content_bytes(&tree.files),
            files: tree.files.len() as u64,
            uploaded_bytes: meter.progress().wire_bytes,
            new_bytes,
            unchanged_files: tree.unchanged_files as u64,
            skipped: listing.skipped.clone(),
        })
    }

    /// Reads the files that have changed, updates the stat cache and builds the tree. Sends both file
    /// chunks and tree nodes to `chunks_tx`.
    async fn read_files(
        &self,
        listing: &Arc<FileListing>,
        meter: &Arc<ProgressMeter>,
        chunks_tx: mpsc::Sender<Vec<Chunk>>,
        nodes: &Arc<TreeNodes>,
    ) -> Result<ChunkedTree, TransferError> {
        let (mut files, mut stat_cache) = (Vec::new(), None);
        if let Some(path) = self.stat_cache.clone() {
            let cache = Arc::new(blocking(move || StatCache::load(&path)).await?);
            stat_cache = Some(cache.clone());
            let (listing, nodes) = (listing.clone(), nodes.clone());
            files = find_unchanged(&self.remote, listing, cache, nodes, chunks_tx.clone()).await?;
        }
        let unchanged_files = files.len();
        meter.add(unchanged_files as u64, content_bytes(&files), /* wire_bytes */ 0);

        let mut to_read = Vec::from_iter(0..listing.files.len());
        to_read.retain(|index| files.binary_search_by_key(index, |file| file.index).is_err());
        let reader_count = READER_THREADS.min(to_read.len());
        let file_cache = self.cache_with_space(listing.bytes()).await;
        let queue = ReadQueue::new(
            listing.clone(),
            to_read,
            self.rejects_changes,
            meter.clone(),
            nodes.clone(),
            stat_cache.clone(),
            file_cache.clone(),
        );
        let reading = (0..reader_count).map(|_| {
            let (queue, chunks_tx) = (queue.clone(), chunks_tx.clone());
            async { blocking(move || queue.run(&chunks_tx)).await? }
        });
        files.extend(futures::future::try_join_all(reading).await?.into_iter().flatten());

        let (listing, nodes) = (listing.clone(), nodes.clone());
        blocking(move || {
            if let Some(cache) = stat_cache.filter(|_| reader_count > 0) {
                let unchanged = files[..unchanged_files].iter();
                let kept: HashSet<&str> =
                    unchanged.map(|file| listing.files[file.index].path.as_str()).collect();
                cache.save(|path| kept.contains(path));
            }

            let BuiltTree { root, mut chunks } = build_tree(&listing, &files)?;
            let mut batch = ChunkBatch::new(&chunks_tx);
            nodes.add(&mut chunks, &mut batch)?;
            nodes.flush(&mut batch)?;
            if let Some(cache) = file_cache {
                cache.record_tree(root, files.iter().map(|file| file.content));
            }
            Ok(ChunkedTree { root, files, unchanged_files })
        })
        .await?
    }

    async fn cache_with_space(&self, bytes: u64) -> Option<Arc<BlobCache>> {
        let cache = self.cache.clone().filter(|_| bytes >= LARGE_TREE_BYTES_MIN)?;
        let used_before_ms = runyard_support::wall_ms().saturating_sub(RECENT_USE_MS);
        blocking(move || cache.make_space(bytes, used_before_ms).then_some(cache)).await.ok()?
    }

    /// Deduplicates `chunks_rx` and forwards those that the store lacks to `missing_tx`. Returns
    /// their size, without that of `nodes`.
    async fn filter_missing(
        &self,
        chunks_rx: mpsc::Receiver<Vec<Chunk>>,
        missing_tx: mpsc::Sender<Vec<Chunk>>,
        nodes: &TreeNodes,
    ) -> Result<u64, TransferError> {
        let (mut seen, mut seen_before) = (HashSet::<Digest>::new(), HashSet::<Digest>::new());
        let queries = ReceiverStream::new(chunks_rx).ready_chunks(4).map(|batches| {
            let mut new_chunks: Vec<Chunk> = batches.into_iter().flatten().collect();
            let read_bytes = total_bytes(&new_chunks);
            if seen.len() >= SEEN_CHUNKS_MAX {
                seen_before = std::mem::take(&mut seen);
            }
            new_chunks.retain(|chunk| seen.insert(chunk.id) && !seen_before.contains(&chunk.id));
            async move {
                let ids: Vec<Digest> = new_chunks.iter().map(|chunk| chunk.id).collect();
                let missing = self.remote.find_missing(&ids).await?;
                let missing: HashSet<Digest> = missing.into_iter().collect();
                new_chunks.retain(|chunk| missing.contains(&chunk.id));
                if total_bytes(&new_chunks) < read_bytes / 2 {
                    detach_from_blocks(&mut new_chunks);
                }
                Ok::<Vec<Chunk>, TransferError>(new_chunks)
            }
        });

        let mut queries = std::pin::pin!(queries.buffered(FIND_MISSING_CONCURRENCY));
        let mut new_bytes = 0;
        while let Some(new_chunks) = queries.next().await {
            let new_chunks = new_chunks?;
            for chunk in &new_chunks {
                if !nodes.added().contains_key(&chunk.id) {
                    new_bytes += chunk.data.len() as u64;
                }
            }
            missing_tx.send(new_chunks).await.map_err(|_| TransferError::Aborted)?;
        }
        Ok(new_bytes)
    }

    async fn upload_units(
        &self,
        units_rx: mpsc::Receiver<UploadUnit>,
        meter: &Arc<ProgressMeter>,
    ) -> Result<(), TransferError> {
        let uploads = ReceiverStream::new(units_rx).map(|unit| async move {
            match unit {
                UploadUnit::Pack(pack) => self.remote.upload_pack(&pack, meter).await,
                UploadUnit::Loose(chunks) => {
                    self.remote.put_chunks(&chunks).await?;
                    let wire_bytes = chunks.iter().map(|chunk| chunk.data.len() as u64).sum();
                    meter.add(/* files */ 0, /* bytes */ 0, wire_bytes);
                    Ok(())
                }
            }
        });
        uploads.buffer_unordered(UPLOAD_CONCURRENCY).try_collect().await
    }
}

fn content_bytes(files: &[ChunkedFile]) -> u64 {
    files.iter().map(|file| file.content.size).sum()
}

fn build_tree(
    listing: &FileListing,
    chunked_files: &[ChunkedFile],
) -> Result<BuiltTree, TransferError> {
    let mut builder = TreeBuilder::new();
    for dir in &listing.dirs {
        builder.add_dir(&listing.path_in_tree(dir)?)?;
    }
    for entry in files_in_tree(listing, chunked_files) {
        let (path, file) = entry?;
        builder.add_content(&path, listing.files[file.index].executable, file.content)?;
    }
    for link in &listing.links {
        builder
            .add_link(&listing.path_in_tree(&link.path)?, &listing.path_in_tree(&link.target)?)?;
    }
    Ok(builder.finish()?)
}

/// Returns the files with their paths in the tree. Symlink copies reuse the chunks of their
/// targets, which are read only once.
fn files_in_tree<'r>(
    listing: &'r FileListing,
    chunked_files: &'r [ChunkedFile],
) -> impl Iterator<Item = Result<(RelPath, &'r ChunkedFile), FileError>> {
    let files = chunked_files.iter().map(move |file| (&listing.files[file.index].path, file));
    let by_path: HashMap<_, _> =
        if listing.symlink_copies.is_empty() { HashMap::new() } else { files.clone().collect() };
    let copies = listing.symlink_copies.iter();
    let copies = copies.filter_map(move |copy| Some((&copy.path, *by_path.get(&copy.target)?)));

    let files = files.filter(move |(path, _)| !listing.link_targets_outside_tree.contains(*path));
    files.chain(copies).map(move |(path, file)| Ok((listing.path_in_tree(path)?, file)))
}

fn total_bytes(chunks: &[Chunk]) -> usize {
    chunks.iter().map(|chunk| chunk.data.len()).sum()
}

/// Copies chunks out of their read blocks, so that a few chunks do not keep whole blocks in memory
/// until their pack is sent.
fn detach_from_blocks(chunks: &mut [Chunk]) {
    for chunk in chunks {
        chunk.data = Bytes::copy_from_slice(&chunk.data);
    }
}
