//! Publishes files as a tree in the store. Chunks that the store already has are not uploaded, and
//! unchanged files are not even read.
//!
//! The pipeline is: readers (blocking) → missing-chunk queries → packer (blocking) → uploads.
//! Bounded queues between the steps provide backpressure.

mod measure;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use runyard_types::Digest;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::packer::{UploadUnit, pack};
use super::reader::{ChunkedFile, ReadQueue};
use super::{ProgressCallback, ProgressMeter, RemoteStore, TransferError, blocking};
use crate::chunk::Chunk;
use crate::files::{
    FileError, FileListing, RootDir, ScanLimits, ScanOptions, SkippedEntry, StatCache, scan_code,
    scan_dir_with, scan_paths_with, scan_user_path,
};
use crate::tree::{BuiltTree, RelPath, TreeBuilder, TreeLimits};

pub use measure::{MeasuredFile, MeasuredTree};

/// Number of threads that read and hash files.
const READERS: usize = 2;
/// Maximum concurrent `FindMissing` requests, each covering about 4 MiB of chunks. Several are
/// needed because they queue behind pack uploads on the same connection.
const FIND_MISSING_CONCURRENCY: usize = 8;
/// Maximum packs in flight, so that one is transferred while another is fsynced.
const UPLOADS: usize = 6;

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
    pub unread_files: u64,
    /// Entries that a code snapshot omitted because they are not regular files.
    pub skipped: Vec<SkippedEntry>,
}

/// Uploads files to a project's blob store.
#[derive(Clone)]
pub struct Uploader {
    remote: RemoteStore,
    limits: ScanLimits,
    options: ScanOptions,
    stat_cache: Option<PathBuf>,
    rejects_changes: bool,
    told: Option<ProgressCallback>,
}

impl std::fmt::Debug for Uploader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uploader").field("remote", &self.remote).finish_non_exhaustive()
    }
}

impl Uploader {
    /// Creates an uploader that publishes to `remote`.
    pub fn new(remote: RemoteStore) -> Self {
        let (limits, options) = (ScanLimits::default(), ScanOptions::default());
        Self { remote, limits, options, stat_cache: None, rejects_changes: false, told: None }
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

    /// Fails if a file's metadata differs from its listing once the file has been read.
    #[must_use]
    pub fn rejecting_changes(mut self) -> Self {
        self.rejects_changes = true;
        self
    }

    /// Reports progress to the callback `told`.
    #[must_use]
    pub fn with_progress(mut self, told: ProgressCallback) -> Self {
        self.told = Some(told);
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
        let scan = move || Ok(scan_dir_with(RootDir::open(&root)?, &path, limits, &options)?);
        self.publish(blocking(scan).await?).await
    }

    /// Publishes a local path given by the user.
    ///
    /// If `path` is a symlink, it is followed. Symlinks below it become copies of their targets if
    /// those are also inside it; others are rejected with an error that names them.
    pub async fn publish_user_path(&self, path: &Path) -> Result<PublishedTree, TransferError> {
        let (path, limits) = (path.to_owned(), self.limits);
        let scan = move || Ok(scan_user_path(&path, limits)?);
        self.publish(blocking(scan).await?).await
    }

    /// Publishes the given files and directories below `root`, keeping their paths.
    pub async fn publish_paths(
        &self,
        root: &Path,
        paths: &[RelPath],
    ) -> Result<PublishedTree, TransferError> {
        let (root, paths, limits) = (root.to_owned(), paths.to_owned(), self.limits);
        let options = self.options.clone();
        let scan = move || Ok(scan_paths_with(RootDir::open(&root)?, &paths, limits, &options)?);
        self.publish(blocking(scan).await?).await
    }

    /// Publishes the code in `dir`, as [`scan_code`] lists it.
    pub async fn snapshot_code(&self, dir: &Path) -> Result<PublishedTree, TransferError> {
        let (dir, limits) = (dir.to_owned(), self.limits);
        let scan = move || Ok(scan_code(&dir, limits)?);
        self.publish(blocking(scan).await?).await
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
        let meter =
            ProgressMeter::new(listing.files.len() as u64, listing.bytes(), self.told.clone());
        let (known, unread) = self.split(&listing, &meter).await?;
        let unread_files = known.len() as u64;
        let (chunks, to_filter) = mpsc::channel(8);
        let (missing, to_pack) = mpsc::channel(4);
        let (parcels, to_send) = mpsc::channel(2);
        let nodes = OnceLock::new();
        let packing = blocking(move || pack(to_pack, &parcels));
        let reading = self.read(&listing, known, unread, &meter, chunks, &nodes);
        let filtering = self.filter(to_filter, missing, &nodes);
        let sending = self.send(to_send, &meter);
        let ((read, root), new_bytes, (), ()) =
            futures::try_join!(reading, filtering, packing, sending)?;
        Ok(PublishedTree {
            root,
            bytes: read.iter().flat_map(|file| &file.chunks).map(|c| u64::from(c.len)).sum(),
            files: read.len() as u64,
            uploaded_bytes: meter.now().wire_bytes,
            new_bytes,
            unread_files,
            skipped: listing.skipped.clone(),
        })
    }

    /// Splits the listing into unchanged files whose chunks are all in the store, and the positions
    /// of the files that must be read.
    async fn split(
        &self,
        listing: &Arc<FileListing>,
        meter: &ProgressMeter,
    ) -> Result<(Vec<ChunkedFile>, Vec<usize>), TransferError> {
        let Some(file) = self.stat_cache.clone() else {
            return Ok((Vec::new(), (0..listing.files.len()).collect()));
        };
        let shared = listing.clone();
        let (mut known, mut unread) = blocking(move || {
            let (cache, mut known, mut unread) = (StatCache::load(&file), Vec::new(), Vec::new());
            for (index, found) in shared.files.iter().enumerate() {
                match cache.get(&found.path, &found.stat).map(Box::from) {
                    Some(chunks) => known.push(ChunkedFile { index, chunks, is_cacheable: true }),
                    None => unread.push(index),
                }
            }
            Ok((known, unread))
        })
        .await?;
        let mut ids: Vec<Digest> =
            known.iter().flat_map(|file| &file.chunks).map(|chunk| chunk.id).collect();
        ids.sort_unstable();
        ids.dedup();
        let missing: HashSet<Digest> = self.remote.find_missing(&ids).await?.into_iter().collect();
        let is_lost = |file: &mut ChunkedFile| file.chunks.iter().any(|c| missing.contains(&c.id));
        unread.extend(known.extract_if(.., is_lost).map(|file| file.index));
        let bytes = known.iter().map(|file| listing.files[file.index].stat.size).sum();
        meter.add(known.len() as u64, bytes, 0);
        Ok((known, unread))
    }

    /// Reads the `unread` files, updates the stat cache and builds the tree. Sends both file chunks
    /// and tree nodes to `chunks`, and sets `nodes` before it sends the first node.
    async fn read(
        &self,
        listing: &Arc<FileListing>,
        known: Vec<ChunkedFile>,
        unread: Vec<usize>,
        meter: &Arc<ProgressMeter>,
        chunks: mpsc::Sender<Vec<Chunk>>,
        nodes: &OnceLock<HashSet<Digest>>,
    ) -> Result<(Vec<ChunkedFile>, Digest), TransferError> {
        let readers = READERS.min(unread.len());
        let queue = ReadQueue::new(listing.clone(), unread, self.rejects_changes, meter.clone());
        let reading = (0..readers).map(|_| {
            let (queue, chunks) = (queue.clone(), chunks.clone());
            blocking(move || queue.run(&chunks))
        });
        let mut read = known;
        read.extend(futures::future::try_join_all(reading).await?.into_iter().flatten());
        let (listing, cache) = (listing.clone(), self.stat_cache.clone().filter(|_| readers > 0));
        let (read, tree) = blocking(move || {
            if let Some(file) = cache {
                remember(&file, &listing, &read);
            }
            build_tree(&listing, &read).map(|tree| (read, tree))
        })
        .await?;
        nodes.get_or_init(|| tree.chunks.iter().map(|chunk| chunk.id).collect());
        for batch in tree.chunks.chunks(64) {
            chunks.send(batch.to_vec()).await.map_err(|_| TransferError::Stopped)?;
        }
        Ok((read, tree.root))
    }

    /// Deduplicates `chunks` and forwards those that the store lacks to `missing`. Returns their
    /// size, without that of `nodes`.
    async fn filter(
        &self,
        chunks: mpsc::Receiver<Vec<Chunk>>,
        missing: mpsc::Sender<Vec<Chunk>>,
        nodes: &OnceLock<HashSet<Digest>>,
    ) -> Result<u64, TransferError> {
        let mut seen: HashSet<Digest> = HashSet::new();
        let asked = ReceiverStream::new(chunks).ready_chunks(4).map(|batches| {
            let mut fresh: Vec<Chunk> = batches.into_iter().flatten().collect();
            let whole = bytes_of(&fresh);
            fresh.retain(|chunk| seen.insert(chunk.id));
            async move {
                let ids: Vec<Digest> = fresh.iter().map(|chunk| chunk.id).collect();
                let lacking = self.remote.find_missing(&ids).await?;
                let lacking: HashSet<Digest> = lacking.into_iter().collect();
                fresh.retain(|chunk| lacking.contains(&chunk.id));
                if bytes_of(&fresh) < whole / 2 {
                    let_go(&mut fresh);
                }
                Ok::<Vec<Chunk>, TransferError>(fresh)
            }
        });
        let mut asked = std::pin::pin!(asked.buffered(FIND_MISSING_CONCURRENCY));
        let mut new_bytes = 0;
        while let Some(fresh) = asked.next().await {
            let fresh = fresh?;
            for chunk in &fresh {
                if !nodes.get().is_some_and(|nodes| nodes.contains(&chunk.id)) {
                    new_bytes += chunk.data.len() as u64;
                }
            }
            missing.send(fresh).await.map_err(|_| TransferError::Stopped)?;
        }
        Ok(new_bytes)
    }

    async fn send(
        &self,
        parcels: mpsc::Receiver<UploadUnit>,
        meter: &Arc<ProgressMeter>,
    ) -> Result<(), TransferError> {
        let sent = ReceiverStream::new(parcels).map(|parcel| async move {
            match parcel {
                UploadUnit::Pack(pack) => self.remote.upload(&pack, meter).await,
                UploadUnit::Loose(chunks) => {
                    self.remote.put_chunks(&chunks).await?;
                    meter.add(0, 0, chunks.iter().map(|chunk| chunk.data.len() as u64).sum());
                    Ok(())
                }
            }
        });
        sent.buffer_unordered(UPLOADS).try_collect().await
    }
}

/// Replaces the stat cache. A failure is only logged: the next publish reads the files again.
fn remember(file: &Path, listing: &FileListing, read: &[ChunkedFile]) {
    let mut cache = StatCache::default();
    for chunked in read.iter().filter(|file| file.is_cacheable) {
        let found = &listing.files[chunked.index];
        cache.record(&found.path, found.stat, &chunked.chunks);
    }
    if let Err(error) = cache.save(file) {
        tracing::warn!(path = %file.display(), %error, "failed to write stat cache");
    }
}

fn build_tree(listing: &FileListing, read: &[ChunkedFile]) -> Result<BuiltTree, TransferError> {
    let mut builder = TreeBuilder::new();
    for dir in &listing.dirs {
        builder.dir(&listing.in_tree(dir)?)?;
    }
    for placed in in_tree(listing, read) {
        let (path, file) = placed?;
        builder.file(&path, listing.files[file.index].executable, &file.chunks)?;
    }
    for link in &listing.links {
        builder.link(&listing.in_tree(&link.path)?, &listing.in_tree(&link.target)?)?;
    }
    Ok(builder.finish()?)
}

/// Returns the files with their paths in the tree. Symlink copies reuse the chunks of their
/// targets, which are read only once.
fn in_tree<'r>(
    listing: &'r FileListing,
    read: &'r [ChunkedFile],
) -> impl Iterator<Item = Result<(RelPath, &'r ChunkedFile), FileError>> {
    let files = read.iter().map(move |file| (&listing.files[file.index].path, file));
    let by_path: HashMap<_, _> = files.clone().filter(|_| !listing.copies.is_empty()).collect();
    let copies = listing.copies.iter();
    let copies = copies.filter_map(move |copy| Some((&copy.at, *by_path.get(&copy.of)?)));
    let files = files.filter(move |(path, _)| !listing.copy_sources.contains(*path));
    files.chain(copies).map(move |(path, file)| Ok((listing.in_tree(path)?, file)))
}

fn bytes_of(chunks: &[Chunk]) -> usize {
    chunks.iter().map(|chunk| chunk.data.len()).sum()
}

/// Copies chunks out of their read blocks, so that a few chunks do not keep whole blocks in memory
/// until their pack is sent.
fn let_go(chunks: &mut [Chunk]) {
    for chunk in chunks {
        chunk.data = Bytes::copy_from_slice(&chunk.data);
    }
}
