//! One of a download's parallel writers, called lanes. It writes files sequentially, from the cache
//! and from a stream of chunks.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use runyard_types::Digest;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{FetchCounter, ProgressMeter, TransferError};
use crate::cache::{BlobCache, CacheError, ObjectWriter, PinnedObject, SharedFiles};
use crate::chunk::ChunkRef;
use crate::files::{FileError, RootDir, WRITE_BYTES_MAX, write_slices};
use crate::tree::{RelPath, TreeFile};

/// File content to write to some paths, or without any only to the cache.
#[derive(Debug, Clone)]
pub(super) struct DownloadJob {
    /// The ID of its object in the cache.
    id: Digest,
    /// Names it in messages.
    pub(super) path: RelPath,
    pub(super) chunks: Vec<ChunkRef>,
    pub(super) size: u64,
    /// Destination paths, each with its executable flag.
    pub(super) destinations: Vec<(RelPath, bool)>,
}

impl DownloadJob {
    pub(super) fn new(id: Digest, file: TreeFile) -> Self {
        Self { id, path: file.path, chunks: file.chunks, size: file.size, destinations: Vec::new() }
    }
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
    Cache(Arc<PinnedObject>, u64),
    /// The partial object that an interrupted download of this file has left.
    Partial,
}

#[derive(Debug)]
enum DownloadStep {
    /// The whole file is cached.
    CopyFromCache(DownloadJob, PinnedObject),
    /// The writer, if any, continues a partial object.
    Assemble(DownloadJob, Vec<ChunkOrigin>, Option<Box<ObjectWriter>>),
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
            let has_partial = cache.is_some_and(|cache| cache.partial_bytes(&job.id, job.size) > 0);
            if !job.chunks.is_empty()
                && let Some(pinned) = cache.and_then(|cache| cache.pin_object(&job.id))
            {
                plan.steps.push(DownloadStep::CopyFromCache(job, pinned));
                continue;
            }

            let resumed = cache
                .filter(|_| has_partial)
                .and_then(|cache| open_writer(cache, &job, &job.chunks).ok()?);
            let (writer, present_chunks) = resumed.unzip();
            let similar = cache.map(|cache| cache.pin_similar(&job.chunks)).unwrap_or_default();

            let mut origins = Vec::with_capacity(job.chunks.len());
            let mut previous_id = None;
            for chunk in &job.chunks {
                let origin = match similar.get(&chunk.id) {
                    _ if origins.len() < present_chunks.unwrap_or(0) => ChunkOrigin::Partial,
                    _ if previous_id == Some(chunk.id) => ChunkOrigin::Repeat,
                    Some((pinned, offset)) => ChunkOrigin::Cache(pinned.clone(), *offset),
                    None => {
                        plan.chunks_to_fetch.push(chunk.id);
                        ChunkOrigin::Stream
                    }
                };
                previous_id = Some(chunk.id);
                origins.push(origin);
            }
            plan.steps.push(DownloadStep::Assemble(job, origins, writer.map(Box::new)));
        }
        plan
    }
}

/// Opens the writer of a job's object. Returns it with the number of `kept_chunks` that it already has.
fn open_writer(
    cache: &Arc<BlobCache>,
    job: &DownloadJob,
    kept_chunks: &[ChunkRef],
) -> Result<Option<(ObjectWriter, usize)>, CacheError> {
    let is_limited = !job.destinations.is_empty();
    let Some(mut writer) = cache.download_writer(&job.id, &job.chunks, is_limited)? else {
        return Ok(None);
    };
    writer.keep_chunks(kept_chunks).map(|count| Some((writer, count)))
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
    /// Takes each object as soon as it is in the cache.
    pub(super) shared: Option<Arc<SharedFiles>>,
    pub(super) meter: Arc<ProgressMeter>,
    pub(super) counter: Arc<FetchCounter>,
}

impl DownloadContext {
    /// Executes `plan`. Returns the jobs whose data was corrupt or unavailable in the cache.
    pub(super) fn run(
        &self,
        plan: LanePlan,
        mut stream: mpsc::Receiver<Bytes>,
        cancel: &CancellationToken,
    ) -> Result<Vec<FailedDownload>, TransferError> {
        let mut failed = Vec::new();
        for step in plan.steps {
            if cancel.is_cancelled() {
                return Err(TransferError::Aborted);
            }
            let (job, bad_chunk) = match step {
                DownloadStep::CopyFromCache(job, pinned) => {
                    let bad_chunk = self.copy_from_cache(&job, &pinned)?;
                    (job, bad_chunk)
                }
                DownloadStep::Assemble(job, origins, writer) => {
                    let sink = DownloadSink::open(self, &job, writer.map(|writer| *writer))?;
                    let bad_chunk = self.write(sink, origins, &mut stream, cancel)?;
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
        if job.destinations.is_empty() {
            self.counter.advance(job.size);
            let is_lost = self.shared.as_ref().is_some_and(|shared| !shared.take(job.id));
            return Ok(is_lost.then_some(job.id));
        }

        for (path, executable) in &job.destinations {
            let file = self.dest.create_file(path, *executable)?;
            match pinned
                .copy_to(&job.chunks, &file, self.can_reflink, &|bytes| self.counter.advance(bytes))
            {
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
        mut sink: DownloadSink<'_>,
        origins: Vec<ChunkOrigin>,
        stream: &mut mpsc::Receiver<Bytes>,
        cancel: &CancellationToken,
    ) -> Result<Option<Digest>, TransferError> {
        let (job, mut position) = (sink.job, 0);
        let is_prefetch = job.destinations.is_empty() && self.shared.is_none();
        let mut previous_data = Bytes::new();
        let mut bad_chunk = None;
        for (chunk, origin) in job.chunks.iter().zip(origins) {
            if cancel.is_cancelled() {
                return Err(TransferError::Aborted);
            }
            if is_prefetch && self.cache.as_ref().is_some_and(|cache| cache.is_short_of_space()) {
                let source = std::io::Error::from(std::io::ErrorKind::StorageFull);
                return Err(TransferError::Io { operation: "prefetch", source });
            }
            let is_in_object = matches!(origin, ChunkOrigin::Partial);
            let data = match origin {
                ChunkOrigin::Partial => {
                    let data =
                        sink.cache_writer.as_ref().and_then(|it| it.read(position, chunk.len));
                    data.filter(|data| matches_chunk(data, chunk))
                }
                // Keep consuming the stream after a bad chunk, because the next job's chunks
                // follow.
                ChunkOrigin::Stream => {
                    let data = stream.blocking_recv().ok_or(TransferError::Aborted)?;
                    let wire_bytes = data.len() as u64;
                    self.meter.add(0, 0, wire_bytes);
                    self.counter.receive(wire_bytes);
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

            position += u64::from(chunk.len);
            self.counter.advance(chunk.len.into());
            match data {
                Some(data) if bad_chunk.is_none() => {
                    previous_data = data.clone();
                    if is_in_object {
                        sink.write_to_destination(&[data])?;
                    } else {
                        sink.write(data)?;
                    }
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
        self.counter.advance(job.size * job.destinations.len().saturating_sub(1) as u64);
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
    fn open(
        context: &'a DownloadContext,
        job: &'a DownloadJob,
        resumed: Option<ObjectWriter>,
    ) -> Result<Self, TransferError> {
        let open =
            |cache| open_writer(cache, job, &[]).map(|opened| opened.map(|(writer, _)| writer));
        let cache_writer = match &context.cache {
            _ if resumed.is_some() => resumed,
            Some(cache) if job.destinations.is_empty() => open(cache)?,
            Some(cache) if context.fills_cache && !job.chunks.is_empty() => open(cache)
                .unwrap_or_else(|error| {
                    tracing::warn!(%error, "failed to cache downloaded file");
                    None
                }),
            _ => None,
        };

        let first =
            job.destinations.first().filter(|_| cache_writer.is_none() || !context.can_reflink);
        let dest_file = first
            .map(|(path, executable)| context.dest.create_file(path, *executable))
            .transpose()?;
        Ok(Self { buffered: Vec::new(), buffered_bytes: 0, context, job, cache_writer, dest_file })
    }

    fn write(&mut self, data: Bytes) -> Result<(), TransferError> {
        self.buffered_bytes += data.len();
        self.buffered.push(data);
        if self.buffered_bytes >= WRITE_BYTES_MAX { self.flush() } else { Ok(()) }
    }

    fn write_to_destination(&mut self, data: &[Bytes]) -> Result<(), FileError> {
        let Some(file) = &mut self.dest_file else { return Ok(()) };
        write_slices(file, data).map_err(|source| {
            let path = self.context.dest.path().join(self.job.path.as_str());
            FileError::Io { operation: "write", path, source }
        })
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        self.buffered_bytes = 0;
        let data = std::mem::take(&mut self.buffered);
        self.write_to_destination(&data)?;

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
        let committed = cache_writer.map(|writer| match &context.shared {
            Some(shared) => shared.take_downloaded(writer, job.id, &job.chunks),
            None => writer.commit(&job.chunks),
        });
        if let Some(Err(error)) = committed {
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

        if let Some(pinned) = context.cache.as_ref().and_then(|cache| cache.pin_object(&job.id)) {
            while let Some(((path, executable), tail)) = unwritten.split_first() {
                let file = context.dest.create_file(path, *executable)?;
                if let Err(error) = pinned
                    .copy_to(&job.chunks, &file, context.can_reflink, &|_| context.counter.step())
                {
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
