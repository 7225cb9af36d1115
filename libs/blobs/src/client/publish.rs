//! Publishes files as a tree in the store. Chunks that the store already has are not uploaded, and
//! unchanged files are not even read.
//!
//! The pipeline is: readers (blocking) → missing-chunk queries → packer (blocking) → uploads.
//! Bounded queues between the steps provide backpressure.

mod measure;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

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
    FileError, FileListing, RootDir, ScanLimits, ScanOptions, ScannedFile, SkippedEntry, StatCache,
    scan_code, scan_dir_with, scan_paths_with, scan_user_path,
};
use crate::tree::{BuiltTree, RelPath, TreeBuilder};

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
        Self { remote, limits, options, stat_cache: None, told: None }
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
    pub async fn publish(&self, listing: FileListing) -> Result<PublishedTree, TransferError> {
        let meter =
            ProgressMeter::new(listing.files.len() as u64, listing.bytes(), self.told.clone());
        let (mut cache, known, unread) = self.split(&listing, &meter).await?;
        let unread_files = known.len() as u64;
        let (chunks, to_filter) = mpsc::channel(8);
        let (missing, to_pack) = mpsc::channel(4);
        let (parcels, to_send) = mpsc::channel(2);
        let packing = blocking(move || pack(to_pack, &parcels));
        let reading = self.read(&listing, known, unread, &meter, chunks);
        let filtering = self.filter(to_filter, missing);
        let sending = self.send(to_send, &meter);
        let ((read, tree), (), (), ()) = futures::try_join!(reading, filtering, packing, sending)?;
        let bytes = read.iter().flat_map(|file| &file.chunks).map(|c| u64::from(c.len)).sum();
        let files = read.len() as u64;
        if let Some(file) = &self.stat_cache {
            self.remember(file, &mut cache, &read);
        }
        let uploaded_bytes = meter.now().wire_bytes;
        let skipped = listing.skipped;
        Ok(PublishedTree { root: tree.root, bytes, files, uploaded_bytes, unread_files, skipped })
    }

    /// Loads the stat cache and splits the listing into unchanged files whose chunks are all in the
    /// store, and files that must be read.
    async fn split(
        &self,
        listing: &FileListing,
        meter: &ProgressMeter,
    ) -> Result<(StatCache, Vec<ChunkedFile>, Vec<ScannedFile>), TransferError> {
        let Some(file) = self.stat_cache.clone() else {
            return Ok((StatCache::default(), Vec::new(), listing.files.clone()));
        };
        let cache = blocking(move || Ok(StatCache::load(&file))).await?;
        let (mut known, mut unread) = (Vec::new(), Vec::new());
        let mut ids = HashSet::new();
        for found in listing.files.iter().cloned() {
            match cache.get(&found.path, &found.stat) {
                Some(chunks) => {
                    ids.extend(chunks.iter().map(|chunk| chunk.id));
                    known.push(ChunkedFile { found, chunks, steady: None });
                }
                None => unread.push(found),
            }
        }
        let ids: Vec<Digest> = ids.into_iter().collect();
        let missing: HashSet<Digest> = self.remote.find_missing(&ids).await?.into_iter().collect();
        let (known, lost): (Vec<_>, Vec<_>) = known
            .into_iter()
            .partition(|file| file.chunks.iter().all(|chunk| !missing.contains(&chunk.id)));
        unread.extend(lost.into_iter().map(|file| file.found));
        meter.add(known.len() as u64, known.iter().map(|file| file.found.stat.size).sum(), 0);
        Ok((cache, known, unread))
    }

    /// Reads the `unread` files and builds the tree. Sends both file chunks and tree nodes to
    /// `chunks`.
    async fn read(
        &self,
        listing: &FileListing,
        known: Vec<ChunkedFile>,
        unread: Vec<ScannedFile>,
        meter: &Arc<ProgressMeter>,
        chunks: mpsc::Sender<Vec<Chunk>>,
    ) -> Result<(Vec<ChunkedFile>, BuiltTree), TransferError> {
        let readers = READERS.min(unread.len());
        let queue = ReadQueue::new(listing.root.clone(), unread, meter.clone());
        let reading = (0..readers).map(|_| {
            let (queue, chunks) = (queue.clone(), chunks.clone());
            blocking(move || queue.run(&chunks))
        });
        let mut read = known;
        read.extend(futures::future::try_join_all(reading).await?.into_iter().flatten());
        let mut builder = TreeBuilder::new();
        for dir in &listing.dirs {
            builder.dir(&listing.in_tree(dir)?)?;
        }
        for (path, file) in in_tree(listing, &read)? {
            builder.file(&path, file.found.executable, &file.chunks)?;
        }
        for link in &listing.links {
            builder.link(&listing.in_tree(&link.path)?, &listing.in_tree(&link.target)?)?;
        }
        let tree = blocking(move || Ok(builder.finish()?)).await?;
        for batch in tree.chunks.chunks(64) {
            chunks.send(batch.to_vec()).await.map_err(|_| TransferError::Stopped)?;
        }
        Ok((read, tree))
    }

    /// Deduplicates `chunks` and forwards those that the store lacks to `missing`.
    async fn filter(
        &self,
        chunks: mpsc::Receiver<Vec<Chunk>>,
        missing: mpsc::Sender<Vec<Chunk>>,
    ) -> Result<(), TransferError> {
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
        while let Some(fresh) = asked.next().await {
            missing.send(fresh?).await.map_err(|_| TransferError::Stopped)?;
        }
        Ok(())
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

    /// Updates the stat cache. A failure is only logged: the next publish reads the files again.
    fn remember(&self, file: &Path, cache: &mut StatCache, read: &[ChunkedFile]) {
        let here: HashSet<&str> = read.iter().map(|file| file.found.path.as_str()).collect();
        cache.retain(|path| here.contains(path));
        let mut noted = false;
        for ChunkedFile { found, chunks, steady } in read {
            if let Some((stat, seen)) = steady {
                cache.note(&found.path, *stat, *seen, chunks);
                noted = true;
            }
        }
        if let Some(error) = noted.then(|| cache.save(file)).and_then(Result::err) {
            tracing::warn!(path = %file.display(), %error, "failed to write stat cache");
        }
    }
}

/// Returns the files with their paths in the tree. Symlink copies reuse the chunks of their
/// targets, which are read only once.
fn in_tree<'r>(
    listing: &FileListing,
    read: &'r [ChunkedFile],
) -> Result<Vec<(RelPath, &'r ChunkedFile)>, FileError> {
    let mut files = Vec::with_capacity(read.len() + listing.copies.len());
    for file in read.iter().filter(|file| !listing.copy_sources.contains(&file.found.path)) {
        files.push((listing.in_tree(&file.found.path)?, file));
    }
    if !listing.copies.is_empty() {
        let known: HashMap<_, _> = read.iter().map(|file| (&file.found.path, file)).collect();
        for copy in &listing.copies {
            if let Some(file) = known.get(&copy.of) {
                files.push((listing.in_tree(&copy.at)?, *file));
            }
        }
    }
    Ok(files)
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
