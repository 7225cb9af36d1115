//! Keeps the summaries of metric series in files, so that a series is parsed only once.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use runyard_blobs::BlobStore;
use runyard_types::Digest;

use super::stream::{CurveError, MetricStream};
use super::summary::StreamSummary;

/// Part of every file's name. Increment it with every change to summaries or to the parsing of lines.
const FORMAT: u32 = 2;
const BYTES_MAX: u64 = 512 << 20;
/// The space that a file takes at least.
const FILE_BYTES_MIN: u64 = 4 << 10;
/// The cache's size is checked whenever this fraction of it has been written.
const CHECKS_PER_FILL: u64 = 16;

/// A directory with one summary per worker. The least recently used are evicted first.
#[derive(Debug)]
pub struct SummaryCache {
    dir: PathBuf,
    bytes_max: u64,
    /// The bytes written since the size was last checked.
    unchecked_bytes: AtomicU64,
    /// Striped by the first byte of a file's key, so that two readers never parse the same series.
    locks: Vec<Mutex<()>>,
}

impl SummaryCache {
    /// Creates a cache in `dir`, which need not exist.
    pub fn new(dir: PathBuf) -> Self {
        Self::with_limit(dir, BYTES_MAX)
    }

    pub(super) fn with_limit(dir: PathBuf, bytes_max: u64) -> Self {
        let locks = (0..=u8::MAX).map(|_| Mutex::default()).collect();
        Self { dir, bytes_max, unchecked_bytes: AtomicU64::new(bytes_max), locks }
    }

    /// Returns the summary of the part of `stream` that is sealed, that is, in the blob store.
    pub(super) fn summary(
        &self,
        store: &BlobStore,
        stream: &MetricStream,
    ) -> Result<StreamSummary, CurveError> {
        let worker = &stream.worker;
        // A curve keeps only the start of a series after a later attempt has resumed from it.
        let is_cut = stream.resume_cut.is_some();
        let key = format!("{FORMAT} {} {worker} {is_cut}", worker.attempt.task.project);
        let key = Digest::of(key.as_bytes());
        let path = self.dir.join(hex::encode(key.as_bytes()));
        let lock = &self.locks[usize::from(key.as_bytes()[0])];
        let _guard = lock.lock().unwrap_or_else(PoisonError::into_inner);

        let cached_summary =
            fs_err::read(&path).ok().and_then(|bytes| StreamSummary::from_bytes(&bytes));
        let mut summary = cached_summary.unwrap_or_default();
        let is_changed = summary.update(store, stream)?;

        let cache_result = if is_changed {
            self.write(path, &summary.to_bytes())
        } else {
            fs_err::File::open(path).and_then(|file| file.file().set_modified(SystemTime::now()))
        };
        if let Err(error) = cache_result {
            tracing::debug!(%worker, %error, "failed to cache metric summary");
        }
        Ok(summary)
    }

    /// Writes a file in place. Its checksum detects a write that was cut short.
    fn write(&self, path: PathBuf, bytes: &[u8]) -> io::Result<()> {
        fs_err::create_dir_all(&self.dir)?;
        fs_err::write(&path, bytes).inspect_err(|_| drop(fs_err::remove_file(&path)))?;

        let size = (bytes.len() as u64).max(FILE_BYTES_MIN);
        let unchecked_bytes = self.unchecked_bytes.fetch_add(size, Ordering::Relaxed) + size;
        if unchecked_bytes > self.bytes_max / CHECKS_PER_FILL {
            self.unchecked_bytes.store(0, Ordering::Relaxed);
            self.evict()?;
        }
        Ok(())
    }

    fn evict(&self) -> io::Result<()> {
        let describe = |entry: fs_err::DirEntry| {
            let metadata = entry.metadata().ok()?;
            Some((metadata.modified().ok()?, metadata.len().max(FILE_BYTES_MIN), entry.path()))
        };
        let mut files: Vec<_> =
            fs_err::read_dir(&self.dir)?.flatten().filter_map(describe).collect();
        files.sort_unstable();

        let mut total_bytes = 0;
        for (_, size, path) in files.into_iter().rev() {
            total_bytes += size;
            if total_bytes > self.bytes_max {
                // Another thread may be evicting, too.
                let _ = fs_err::remove_file(path);
            }
        }
        Ok(())
    }
}
