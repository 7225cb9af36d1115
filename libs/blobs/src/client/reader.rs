//! Reads, chunks and hashes files on blocking threads.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use tokio::sync::mpsc;

use super::chunk_batch::{BATCH_BYTES, BATCH_CHUNKS, ChunkBatch, TreeNodes};
use super::{ProgressMeter, TransferError};
use crate::blocks::BlockPool;
use crate::cache::{BlobCache, UploadCopy};
use crate::chunk::{BLOCK_BYTES, Chunk, Chunker};
use crate::files::{FileError, FileListing, FileStat, StatCache};
use crate::tree::{ContentBuilder, ContentRef, LIST_ENTRIES_MAX};

/// Free blocks retained for reuse until publishing ends (32 MiB in total).
const FREE_BLOCKS: usize = 16;
/// How much a file may grow between being listed and being read.
const GROWTH_BYTES: u64 = 64 << 20;

/// The content of a listed file.
#[derive(Debug)]
pub(super) struct ChunkedFile {
    /// The file's position in its listing.
    pub(super) index: usize,
    pub(super) content: ContentRef,
}

/// A queue of files shared by several reader threads.
#[derive(Debug)]
pub(super) struct ReadQueue {
    listing: Arc<FileListing>,
    /// The listing's positions of the files that are left.
    unread: Mutex<std::vec::IntoIter<usize>>,
    /// Whether a file that differs from the listing is an error.
    rejects_changes: bool,
    meter: Arc<ProgressMeter>,
    nodes: Arc<TreeNodes>,
    stat_cache: Option<Arc<StatCache>>,
    /// Gets a copy of each file.
    cache: Option<Arc<BlobCache>>,
    blocks: BlockPool,
}

impl ReadQueue {
    pub(super) fn new(
        listing: Arc<FileListing>,
        unread: Vec<usize>,
        rejects_changes: bool,
        meter: Arc<ProgressMeter>,
        nodes: Arc<TreeNodes>,
        stat_cache: Option<Arc<StatCache>>,
        cache: Option<Arc<BlobCache>>,
    ) -> Arc<Self> {
        let unread = Mutex::new(unread.into_iter());
        let blocks = BlockPool::new(BLOCK_BYTES, FREE_BLOCKS);
        Arc::new(Self { listing, unread, rejects_changes, meter, nodes, stat_cache, cache, blocks })
    }

    /// Reads files until the queue is empty, sending their chunks to `out`.
    pub(super) fn run(
        &self,
        out: &mpsc::Sender<Vec<Chunk>>,
    ) -> Result<Vec<ChunkedFile>, TransferError> {
        let mut batch = ChunkBatch::new(out);
        let mut chunked_files = Vec::new();
        loop {
            let claimed = self.claim();
            if claimed.is_empty() {
                return Ok(chunked_files);
            }

            for index in claimed {
                chunked_files.push(self.read(index, &mut batch)?);
                let (files, bytes, wire_bytes) = (1, 0, 0);
                self.meter.add(files, bytes, wire_bytes);
            }
            batch.flush()?;
        }
    }

    /// Takes about one batch of consecutive files. They become neighbours in a pack, so a download
    /// gets them with one read.
    fn claim(&self) -> Vec<usize> {
        let mut unread = self.unread.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut claimed, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES as u64
            && claimed.len() < BATCH_CHUNKS
            && let Some(index) = unread.next()
        {
            bytes += self.listing.files[index].stat.size;
            claimed.push(index);
        }
        claimed
    }

    fn read(&self, index: usize, batch: &mut ChunkBatch<'_>) -> Result<ChunkedFile, TransferError> {
        let root = &self.listing.root;
        let scanned = &self.listing.files[index];
        let io_error = |source| {
            let path = root.path().join(scanned.path.as_str());
            TransferError::File(FileError::Io { operation: "read", path, source })
        };
        let changed_error =
            |change| FileError::Changed { path: scanned.path.to_string(), change }.into();

        let read_at = SystemTime::now();
        let file = match root.open_entry(&scanned.path) {
            Err(FileError::Missing(..)) if self.rejects_changes => {
                return Err(changed_error("removed"));
            }
            opened => opened?,
        };
        let metadata = file.metadata().map_err(io_error)?;
        if !metadata.is_file() {
            let kind = "no longer a regular file";
            return Err(FileError::NotRegularFile { path: scanned.path.to_string(), kind }.into());
        }

        let shared = crate::files::placeholder_content(&file).map_err(io_error)?;
        let content = shared.as_ref().unwrap_or(&file);
        let chunker = Chunker::with_pool(content, metadata.len(), self.blocks.clone());
        let mut chunker = chunker.map_err(io_error)?;
        let stat_cache =
            self.stat_cache.as_ref().filter(|_| scanned.stat.would_show_changes_after(read_at));
        let (mut builder, mut chunks, mut lists) =
            (ContentBuilder::default(), Vec::new(), Vec::new());
        // A placeholder's content is in the cache already.
        let mut copy = UploadCopy::new(self.cache.as_ref().filter(|_| shared.is_none()));
        while let Some(chunk) = chunker.next_chunk().map_err(io_error)? {
            if chunker.read_bytes() > scanned.stat.size.saturating_add(GROWTH_BYTES) {
                return Err(TransferError::Growing(scanned.path.to_string()));
            }
            if chunks.len() == LIST_ENTRIES_MAX {
                if let Some(cache) = stat_cache {
                    cache.record(&scanned.path, scanned.stat, &chunks);
                }
                builder.extend(&std::mem::take(&mut chunks), &mut lists);
                self.nodes.add(&mut lists, batch)?;
            }
            chunks.push(chunk.reference());
            let (files, bytes, wire_bytes) = (0, chunk.data.len() as u64, 0);
            self.meter.add(files, bytes, wire_bytes);
            copy.push(&chunk);
            batch.push(chunk)?;
        }

        let is_unchanged = FileStat::stat_open_file(&file).map_err(io_error)? == scanned.stat;
        if self.rejects_changes && !is_unchanged {
            return Err(changed_error("modified"));
        }
        if is_unchanged && let Some(cache) = stat_cache {
            cache.record(&scanned.path, scanned.stat, &chunks);
        }

        copy.finish();
        builder.extend(&chunks, &mut lists);
        let content = builder.finish(&mut lists)?;
        self.nodes.add(&mut lists, batch)?;
        Ok(ChunkedFile { index, content })
    }
}
