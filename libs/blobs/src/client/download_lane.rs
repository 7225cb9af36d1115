//! One of a download's parallel writers, called lanes. It writes files sequentially, from the cache
//! and from a stream of chunks.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use runyard_types::Digest;
use tokio::sync::mpsc;

use super::{ProgressMeter, TransferError};
use crate::cache::{BlobCache, ObjectWriter, PinnedObject};
use crate::chunk::ChunkRef;
use crate::files::{FileError, RootDir, WRITE_BYTES_MAX, write_slices};
use crate::tree::RelPath;

/// File content to write to one or more paths.
#[derive(Debug, Clone)]
pub(super) struct DownloadJob {
    pub(super) chunks: Vec<ChunkRef>,
    pub(super) size: u64,
    /// Destination paths, each with its executable flag.
    pub(super) destinations: Vec<(RelPath, bool)>,
}

/// A job that must be retried, and the chunk that failed.
#[derive(Debug)]
pub(super) struct FailedDownload {
    pub(super) job: DownloadJob,
    pub(super) chunk: Digest,
}

/// The source of a chunk's data.
#[derive(Debug)]
enum ChunkOrigin {
    /// The next chunk in the stream.
    Stream,
    /// A repeat of the previous chunk, as in a file of zeros.
    Repeat,
    /// A cached object, and the chunk's offset in it.
    Cache(PinnedObject, u64),
}

#[derive(Debug)]
enum DownloadStep {
    /// The whole file is cached.
    CopyFromCache(DownloadJob, PinnedObject),
    Assemble(DownloadJob, Vec<ChunkOrigin>),
}

/// A lane's steps, and the chunks that its stream must deliver, in order.
#[derive(Debug, Default)]
pub(super) struct LanePlan {
    steps: Vec<DownloadStep>,
    pub(super) chunks_to_fetch: Vec<Digest>,
}

impl LanePlan {
    /// Plans `jobs`. Chunks found in `cache` are not requested from the store.
    pub(super) fn new(jobs: Vec<DownloadJob>, cache: Option<&Arc<BlobCache>>) -> Self {
        let mut plan = Self::default();
        for job in jobs {
            if !job.chunks.is_empty()
                && let Some(pinned) = cache.and_then(|cache| cache.pin(&job.chunks))
            {
                plan.steps.push(DownloadStep::CopyFromCache(job, pinned));
                continue;
            }

            let mut origins = Vec::with_capacity(job.chunks.len());
            let mut previous_id = None;
            for chunk in &job.chunks {
                let origin = match cache.and_then(|cache| cache.pin_chunk(chunk)) {
                    _ if previous_id == Some(chunk.id) => ChunkOrigin::Repeat,
                    Some((pinned, offset)) => ChunkOrigin::Cache(pinned, offset),
                    None => {
                        plan.chunks_to_fetch.push(chunk.id);
                        ChunkOrigin::Stream
                    }
                };
                previous_id = Some(chunk.id);
                origins.push(origin);
            }
            plan.steps.push(DownloadStep::Assemble(job, origins));
        }
        plan
    }
}

/// State shared by the lanes of a download.
#[derive(Debug)]
pub(super) struct DownloadContext {
    pub(super) dest: RootDir,
    pub(super) cache: Option<Arc<BlobCache>>,
    /// Whether files can be reflinked from the cache to the destination.
    pub(super) can_reflink: bool,
    /// Whether downloaded files are added to the cache.
    pub(super) fills_cache: bool,
    pub(super) meter: Arc<ProgressMeter>,
}

impl DownloadContext {
    /// Executes `plan`. Returns the jobs whose data was corrupt or unavailable in the cache.
    pub(super) fn run(
        &self,
        plan: LanePlan,
        mut stream: mpsc::Receiver<Bytes>,
    ) -> Result<Vec<FailedDownload>, TransferError> {
        let mut failed = Vec::new();
        for step in plan.steps {
            let (job, bad_chunk) = match step {
                DownloadStep::CopyFromCache(job, pinned) => {
                    let bad_chunk = self.copy_from_cache(&job, &pinned)?;
                    (job, bad_chunk)
                }
                DownloadStep::Assemble(job, origins) => {
                    let bad_chunk = self.write(&job, origins, &mut stream)?;
                    (job, bad_chunk)
                }
            };

            match bad_chunk {
                None => {
                    let (files, wire_bytes) = (job.destinations.len() as u64, 0);
                    self.meter.add(files, job.size, wire_bytes);
                }
                Some(chunk) => failed.push(FailedDownload { job, chunk }),
            }
        }
        Ok(failed)
    }

    /// Copies a cached object to the job's destinations. Returns the first bad chunk, if any.
    fn copy_from_cache(
        &self,
        job: &DownloadJob,
        pinned: &PinnedObject,
    ) -> Result<Option<Digest>, TransferError> {
        use crate::cache::CacheError;
        for (path, executable) in &job.destinations {
            let file = self.dest.create_file(path, *executable)?;
            match pinned.copy_to(&job.chunks, &file, self.can_reflink) {
                Ok(()) => {}
                Err(CacheError::Corrupt(chunk)) => {
                    self.remove_files(job)?;
                    return Ok(Some(chunk));
                }
                // After any other cache error (such as a missing file), the data can still be
                // fetched from the store.
                Err(error) => {
                    tracing::warn!(%error, "failed to use cached object");
                    self.remove_files(job)?;
                    return Ok(Some(job.chunks[0].id));
                }
            }
        }
        Ok(None)
    }

    /// Writes a job's content, verifying each chunk first. Returns the first bad chunk, if any.
    fn write(
        &self,
        job: &DownloadJob,
        origins: Vec<ChunkOrigin>,
        stream: &mut mpsc::Receiver<Bytes>,
    ) -> Result<Option<Digest>, TransferError> {
        let mut sink = DownloadSink::open(self, job)?;
        let mut previous_data = Bytes::new();
        let mut bad_chunk = None;
        for (chunk, origin) in job.chunks.iter().zip(origins) {
            let data = match origin {
                // Keep consuming the stream after a bad chunk, because the next job's chunks
                // follow.
                ChunkOrigin::Stream => {
                    let data = stream.blocking_recv().ok_or(TransferError::Aborted)?;
                    let wire_bytes = data.len() as u64;
                    self.meter.add(0, 0, wire_bytes);
                    if matches_chunk(&data, chunk) { Some(data) } else { None }
                }
                ChunkOrigin::Repeat => bad_chunk.is_none().then(|| previous_data.clone()),
                ChunkOrigin::Cache(pinned, offset) => {
                    let data = pinned.read(offset, chunk.len).ok();
                    let data = data.filter(|data| matches_chunk(data, chunk));
                    if data.is_none() {
                        pinned.discard();
                    }
                    data
                }
            };

            match data {
                Some(data) if bad_chunk.is_none() => {
                    previous_data = data.clone();
                    sink.write(data)?;
                }
                Some(_) => {}
                None => bad_chunk = bad_chunk.or(Some(chunk.id)),
            }
        }

        match bad_chunk {
            None => bad_chunk = sink.finish()?,
            Some(_) => drop(sink),
        }
        if bad_chunk.is_some() {
            self.remove_files(job)?;
        }
        Ok(bad_chunk)
    }

    /// Removes the files of a failed job.
    fn remove_files(&self, job: &DownloadJob) -> Result<(), TransferError> {
        for (path, _) in &job.destinations {
            match self.dest.remove_file(path) {
                Ok(()) => {}
                Err(FileError::Io { source, .. })
                    if source.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

fn matches_chunk(data: &Bytes, chunk: &ChunkRef) -> bool {
    data.len() == chunk.len as usize && Digest::of(data) == chunk.id
}

/// Writes a job's data to its first destination path, to the cache (alone, if reflinks work), or to
/// both.
struct DownloadSink<'a> {
    buffered: Vec<Bytes>,
    buffered_bytes: usize,
    context: &'a DownloadContext,
    job: &'a DownloadJob,
    cache_writer: Option<ObjectWriter>,
    dest_file: Option<File>,
}

impl<'a> DownloadSink<'a> {
    fn open(context: &'a DownloadContext, job: &'a DownloadJob) -> Result<Self, TransferError> {
        let cache_writer = match &context.cache {
            Some(cache) if context.fills_cache && !job.chunks.is_empty() => {
                cache.writer(job.size).unwrap_or_else(|error| {
                    tracing::warn!(%error, "failed to cache downloaded file");
                    None
                })
            }
            _ => None,
        };

        let (path, executable) = &job.destinations[0];
        let dest_file = match &cache_writer {
            Some(_) if context.can_reflink => None,
            _ => Some(context.dest.create_file(path, *executable)?),
        };
        Ok(Self { buffered: Vec::new(), buffered_bytes: 0, context, job, cache_writer, dest_file })
    }

    fn write(&mut self, data: Bytes) -> Result<(), TransferError> {
        self.buffered_bytes += data.len();
        self.buffered.push(data);
        if self.buffered_bytes >= WRITE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        self.buffered_bytes = 0;
        let data = std::mem::take(&mut self.buffered);
        if let Some(file) = &mut self.dest_file {
            write_slices(file, &data).map_err(|source| {
                let path = self.context.dest.path().join(self.job.destinations[0].0.as_str());
                FileError::Io { operation: "write", path, source }
            })?;
        }

        if let Some(writer) = &mut self.cache_writer
            && let Err(error) = writer.write_slices(&data)
        {
            if self.dest_file.is_none() {
                return Err(error.into());
            }
            // A full cache disk must not fail a workspace on another disk.
            tracing::warn!(%error, "failed to cache downloaded file");
            self.cache_writer = None;
        }
        Ok(())
    }

    /// Commits the data and creates the remaining destination files. Returns a chunk ID if the only
    /// copy was in the cache and has been lost.
    fn finish(mut self) -> Result<Option<Digest>, TransferError> {
        self.flush()?;
        let Self { context, job, cache_writer, dest_file, .. } = self;
        if let Some(writer) = cache_writer
            && let Err(error) = writer.commit(&job.chunks)
        {
            if dest_file.is_none() {
                return Err(error.into());
            }
            tracing::warn!(%error, "failed to cache downloaded file");
        }

        let written_count = usize::from(dest_file.is_some());
        let mut unwritten = &job.destinations[written_count..];
        if unwritten.is_empty() {
            return Ok(None);
        }

        if let Some(pinned) = context.cache.as_ref().and_then(|cache| cache.pin(&job.chunks)) {
            while let Some(((path, executable), tail)) = unwritten.split_first() {
                let file = context.dest.create_file(path, *executable)?;
                if let Err(error) = pinned.copy_to(&job.chunks, &file, context.can_reflink) {
                    tracing::warn!(%error, "failed to use cached object");
                    context.dest.remove_file(path)?;
                    break;
                }
                unwritten = tail;
            }
        }

        // Copy from the first destination, which has the data unless it was written only to the
        // cache.
        if dest_file.is_none() && !unwritten.is_empty() {
            return Ok(Some(job.chunks[0].id));
        }
        let (first_path, _) = &job.destinations[0];
        for (path, executable) in unwritten {
            let io_error = |source| {
                let path = context.dest.path().join(path.as_str());
                FileError::Io { operation: "copy to", path, source }
            };
            let mut original = context.dest.open_file(first_path)?;
            let mut copy = context.dest.create_file(path, *executable)?;
            std::io::copy(&mut original, &mut copy).map_err(io_error)?;
        }
        Ok(None)
    }
}
