//! One lane of a download: writes files sequentially, from the cache and from a stream of chunks.

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;
use runyard_types::Digest;
use tokio::sync::mpsc;

use super::{ProgressMeter, TransferError};
use crate::cache::{BlobCache, ObjectWriter, PinnedObject};
use crate::chunk::ChunkRef;
use crate::files::{FileError, RootDir, WRITE_BYTES, write_slices};
use crate::tree::RelPath;

/// File content to write to one or more paths.
#[derive(Debug, Clone)]
pub(super) struct DownloadJob {
    pub(super) chunks: Vec<ChunkRef>,
    pub(super) size: u64,
    /// Destination paths, each with its executable flag.
    pub(super) places: Vec<(RelPath, bool)>,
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
    Again,
    Cache(PinnedObject, u64),
}

#[derive(Debug)]
enum DownloadStep {
    /// The whole file is cached.
    Whole(DownloadJob, PinnedObject),
    Parts(DownloadJob, Vec<ChunkOrigin>),
}

/// A lane's steps, and the chunks that its stream must deliver, in order.
#[derive(Debug, Default)]
pub(super) struct LanePlan {
    steps: Vec<DownloadStep>,
    pub(super) stream: Vec<Digest>,
}

impl LanePlan {
    /// Plans `jobs`. Chunks found in `cache` are not requested from the store.
    pub(super) fn new(jobs: Vec<DownloadJob>, cache: Option<&Arc<BlobCache>>) -> Self {
        let mut plan = Self::default();
        for job in jobs {
            let whole = cache.filter(|_| !job.chunks.is_empty());
            if let Some(pinned) = whole.and_then(|cache| cache.pin(&job.chunks)) {
                plan.steps.push(DownloadStep::Whole(job, pinned));
                continue;
            }
            let mut sources = Vec::with_capacity(job.chunks.len());
            let mut before = None;
            for chunk in &job.chunks {
                let source = match cache.and_then(|cache| cache.pin_chunk(chunk)) {
                    _ if before == Some(chunk.id) => ChunkOrigin::Again,
                    Some((pinned, offset)) => ChunkOrigin::Cache(pinned, offset),
                    None => {
                        plan.stream.push(chunk.id);
                        ChunkOrigin::Stream
                    }
                };
                before = Some(chunk.id);
                sources.push(source);
            }
            plan.steps.push(DownloadStep::Parts(job, sources));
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
    pub(super) share: bool,
    /// Whether downloaded files are added to the cache.
    pub(super) keeps: bool,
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
            let (job, bad) = match step {
                DownloadStep::Whole(job, pinned) => {
                    let bad = self.place(&job, &pinned)?;
                    (job, bad)
                }
                DownloadStep::Parts(job, sources) => {
                    let bad = self.write(&job, sources, &mut stream)?;
                    (job, bad)
                }
            };
            match bad {
                None => self.meter.add(job.places.len() as u64, job.size, 0),
                Some(chunk) => failed.push(FailedDownload { job, chunk }),
            }
        }
        Ok(failed)
    }

    fn place(
        &self,
        job: &DownloadJob,
        pinned: &PinnedObject,
    ) -> Result<Option<Digest>, TransferError> {
        use crate::cache::CacheError;
        for (path, executable) in &job.places {
            let file = self.dest.create_file(path, *executable)?;
            match pinned.place(&job.chunks, &file, self.share) {
                Ok(()) => {}
                Err(CacheError::Corrupt(chunk)) => {
                    self.clear(job)?;
                    return Ok(Some(chunk));
                }
                // After any other cache error (such as a missing file), the data can still be
                // fetched from the store.
                Err(error) => {
                    tracing::warn!(%error, "failed to use cached object");
                    self.clear(job)?;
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
        sources: Vec<ChunkOrigin>,
        stream: &mut mpsc::Receiver<Bytes>,
    ) -> Result<Option<Digest>, TransferError> {
        let mut out = DownloadSink::open(self, job)?;
        let mut before = Bytes::new();
        let mut bad = None;
        for (chunk, source) in job.chunks.iter().zip(sources) {
            let data = match source {
                // Keep consuming the stream after a bad chunk, because the next job's chunks
                // follow.
                ChunkOrigin::Stream => {
                    let data = stream.blocking_recv().ok_or(TransferError::Stopped)?;
                    self.meter.add(0, 0, data.len() as u64);
                    if verified(&data, chunk) { Some(data) } else { None }
                }
                ChunkOrigin::Again => Some(before.clone()).filter(|_| bad.is_none()),
                ChunkOrigin::Cache(pinned, offset) => {
                    let data = pinned.read(offset, chunk.len).ok();
                    let data = data.filter(|data| verified(data, chunk));
                    if data.is_none() {
                        pinned.discard();
                    }
                    data
                }
            };
            match data {
                Some(data) if bad.is_none() => {
                    before = data.clone();
                    out.write(data)?;
                }
                Some(_) => {}
                None => bad = bad.or(Some(chunk.id)),
            }
        }
        match bad {
            None => bad = out.finish()?,
            Some(_) => drop(out),
        }
        if bad.is_some() {
            self.clear(job)?;
        }
        Ok(bad)
    }

    /// Removes the files of a failed job.
    fn clear(&self, job: &DownloadJob) -> Result<(), TransferError> {
        for (path, _) in &job.places {
            match self.dest.remove_file(path) {
                Ok(()) => {}
                Err(FileError::Io { source, .. })
                    if source.kind() == std::io::ErrorKind::NotFound => {}
                Err(other) => return Err(other.into()),
            }
        }
        Ok(())
    }
}

fn verified(data: &Bytes, chunk: &ChunkRef) -> bool {
    data.len() == chunk.len as usize && Digest::of(data) == chunk.id
}

/// Writes a job's data to its first destination path, to the cache (alone, if reflinks work), or to
/// both.
struct DownloadSink<'a> {
    waiting: Vec<Bytes>,
    waiting_bytes: usize,
    site: &'a DownloadContext,
    job: &'a DownloadJob,
    cached: Option<ObjectWriter>,
    direct: Option<File>,
}

impl<'a> DownloadSink<'a> {
    fn open(site: &'a DownloadContext, job: &'a DownloadJob) -> Result<Self, TransferError> {
        let cache = site.cache.as_ref().filter(|_| site.keeps && !job.chunks.is_empty());
        let cached = match cache.map(|cache| cache.writer(job.size)) {
            None => None,
            Some(Ok(writer)) => writer,
            Some(Err(error)) => {
                tracing::warn!(%error, "failed to cache downloaded file");
                None
            }
        };
        let (path, executable) = &job.places[0];
        let direct = match &cached {
            Some(_) if site.share => None,
            _ => Some(site.dest.create_file(path, *executable)?),
        };
        Ok(Self { waiting: Vec::new(), waiting_bytes: 0, site, job, cached, direct })
    }

    fn write(&mut self, data: Bytes) -> Result<(), TransferError> {
        self.waiting_bytes += data.len();
        self.waiting.push(data);
        if self.waiting_bytes >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        self.waiting_bytes = 0;
        let data = std::mem::take(&mut self.waiting);
        if let Some(file) = &mut self.direct {
            write_slices(file, &data).map_err(|source| {
                let path = self.site.dest.path().join(self.job.places[0].0.as_str());
                FileError::Io { what: "write", path, source }
            })?;
        }
        if let Some(writer) = &mut self.cached
            && let Err(error) = writer.write_slices(&data)
        {
            if self.direct.is_none() {
                return Err(error.into());
            }
            // A full cache disk must not fail a workspace on another disk.
            tracing::warn!(%error, "failed to cache downloaded file");
            self.cached = None;
        }
        Ok(())
    }

    /// Commits the data and creates the remaining destination files. Returns a chunk ID if the only
    /// copy was in the cache and has been lost.
    fn finish(mut self) -> Result<Option<Digest>, TransferError> {
        self.flush()?;
        let Self { site, job, cached, direct, .. } = self;
        if let Some(writer) = cached
            && let Err(error) = writer.commit(&job.chunks)
        {
            if direct.is_none() {
                return Err(error.into());
            }
            tracing::warn!(%error, "failed to cache downloaded file");
        }
        let done = usize::from(direct.is_some());
        let mut rest = &job.places[done..];
        if rest.is_empty() {
            return Ok(None);
        }
        if let Some(pinned) = site.cache.as_ref().and_then(|cache| cache.pin(&job.chunks)) {
            while let Some(((path, executable), after)) = rest.split_first() {
                let file = site.dest.create_file(path, *executable)?;
                if let Err(error) = pinned.place(&job.chunks, &file, site.share) {
                    tracing::warn!(%error, "failed to use cached object");
                    site.dest.remove_file(path)?;
                    break;
                }
                rest = after;
            }
        }
        // Copy from the first destination, which has the data unless it was written only to the
        // cache.
        if direct.is_none() && !rest.is_empty() {
            return Ok(Some(job.chunks[0].id));
        }
        let (first, _) = &job.places[0];
        for (path, executable) in rest {
            let failed = |source| {
                let path = site.dest.path().join(path.as_str());
                FileError::Io { what: "copy to", path, source }
            };
            let (mut from, mut to) =
                (site.dest.read(first)?, site.dest.create_file(path, *executable)?);
            std::io::copy(&mut from, &mut to).map_err(failed)?;
        }
        Ok(None)
    }
}
