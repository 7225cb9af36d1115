//! Downloads and uploads blobs on behalf of one worker.
//!
//! A `label`, such as "checkpoint 500", names the data in messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use runyard_blobs::client::{FetchCounter, ProgressCallback};
use runyard_blobs::files::FileError;
use runyard_blobs::{
    BlobCache, Downloader, PublishedTree, RemoteStore, TransferError, TransferProgress, Uploader,
};
use runyard_support::error_chain;
use runyard_types::{Digest, WorkerKey};
use tokio_util::sync::CancellationToken;

use crate::client::CoordinatorClient;
use crate::fault::WorkerFailure;

/// Bytes between progress lines; large enough not to flood the log.
const PROGRESS_INTERVAL_BYTES: u64 = 16 << 20;
/// How long to retry a failing store while the cluster is reachable.
const STORE_TIMEOUT: Duration = Duration::from_secs(600);
/// An upload that gets this much further than at its first failure has overcome that failure.
const RECOVERED_BYTES: u64 = 256 << 20;
/// Interval between retries of a failed upload.
const STORE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A worker's access to the blobs of its project.
#[derive(Debug)]
pub(crate) struct WorkerBlobs {
    pub(crate) key: WorkerKey,
    pub(crate) client: Arc<CoordinatorClient>,
    pub(crate) cache: Arc<BlobCache>,
    /// Whether what the worker writes may stay in `cache`.
    pub(crate) may_cache_uploads: bool,
    pub(crate) fetch_counter: Arc<FetchCounter>,
    /// Cancels uploads when the agent stops.
    pub(crate) stop: CancellationToken,
}

impl WorkerBlobs {
    pub(crate) fn remote_store(&self) -> RemoteStore {
        self.client.remote_store(&self.key.attempt.task.project).for_attempt(&self.key.attempt)
    }

    /// Creates a downloader for a worker's project that uses the local cache and logs its progress.
    pub(crate) fn downloader(&self, label: &str) -> Downloader {
        Downloader::new(self.remote_store())
            .with_cache(self.cache.clone())
            .with_counter(self.fetch_counter.clone())
            .with_progress(progress_logger(&self.key, label))
    }

    /// Like [`Self::retry_until_stored`], and keeps the files on this node for later tasks.
    pub(crate) async fn retry_until_stored_and_cache<W>(
        &self,
        label: &str,
        publish: W,
    ) -> Result<PublishedTree, WorkerFailure>
    where
        W: AsyncFnOnce(Uploader) -> Result<PublishedTree, TransferError> + Clone + Send + 'static,
    {
        self.upload(label, publish, self.may_cache_uploads).await
    }

    /// Retries an upload until it succeeds. Waits out a cluster outage indefinitely, but a failing
    /// store with a reachable cluster for only ten minutes. Each attempt holds a transfer permit; the
    /// pauses between attempts do not.
    pub(crate) async fn retry_until_stored<W>(
        &self,
        label: &str,
        publish: W,
    ) -> Result<PublishedTree, WorkerFailure>
    where
        W: AsyncFnOnce(Uploader) -> Result<PublishedTree, TransferError> + Clone + Send + 'static,
    {
        self.upload(label, publish, /* fills_cache */ false).await
    }

    async fn upload<W>(
        &self,
        label: &str,
        publish: W,
        fills_cache: bool,
    ) -> Result<PublishedTree, WorkerFailure>
    where
        W: AsyncFnOnce(Uploader) -> Result<PublishedTree, TransferError> + Clone + Send + 'static,
    {
        let mut failures = UploadFailures::default();
        // Bytes sent would also count the packs that the store fails to write.
        let read_bytes = Arc::new(AtomicU64::new(0));
        loop {
            let furthest = Arc::clone(&read_bytes);
            let on_progress: ProgressCallback = Arc::new(move |current: TransferProgress| {
                furthest.fetch_max(current.bytes, Ordering::Relaxed);
            });
            let project = self.key.attempt.task.project.clone();
            let remote = RemoteStore::new(self.client.channels.uploads(), project)
                .for_attempt(&self.key.attempt);
            let uploader = Uploader::new(remote).with_progress(on_progress);
            let uploader =
                if fills_cache { uploader.with_cache(self.cache.clone()) } else { uploader };
            let attempt = publish.clone();
            let result = self
                .client
                .transfers
                .run_data_transfer(&self.stop, move || attempt(uploader))
                .await;
            let error = match result {
                Ok(Ok(published)) => return Ok(published),
                Ok(Err(error)) => error,
                Err(error) => {
                    return Err(WorkerFailure::system_error(format!(
                        "failed to upload {label}: {error}"
                    )));
                }
            };
            if let Some(fault) = user_failure(label, &error) {
                return Err(fault);
            }

            let connected = *self.client.connected.borrow();
            let failing_for = failures.record(Instant::now(), read_bytes.load(Ordering::Relaxed));
            // A rebuild of the chunk index counts as an outage: it must not cost finished work.
            if !connected || error.is_index_rebuilding() {
                failures = UploadFailures::default();
            } else if failing_for >= STORE_TIMEOUT || !is_remote(&error) {
                return Err(WorkerFailure::system_error(format!(
                    "failed to upload {label}: {}",
                    error_chain(&error)
                )));
            }

            tracing::warn!(what = label, error = error_chain(&error), "upload failed; retrying");
            tokio::time::sleep(STORE_RETRY_INTERVAL).await;
        }
    }
}

/// The time and the position of an upload's first failure since it last made progress.
#[derive(Debug, Default)]
struct UploadFailures(Option<(Instant, u64)>);

impl UploadFailures {
    /// Records a failure after `bytes`, and returns for how long the upload has been failing.
    fn record(&mut self, now: Instant, bytes: u64) -> Duration {
        self.0 = self.0.filter(|&(_, position)| bytes < position + RECOVERED_BYTES);
        now - self.0.get_or_insert((now, bytes)).0
    }
}

fn progress_logger(key: &WorkerKey, label: &str) -> ProgressCallback {
    let logged_step = AtomicU64::new(0);
    let (key, label) = (key.clone(), label.to_owned());
    Arc::new(move |current: TransferProgress| {
        let step = current.wire_bytes / PROGRESS_INTERVAL_BYTES;
        if logged_step.swap(step, Ordering::Relaxed) != step {
            let (done_mib, total_mib) = (current.bytes >> 20, current.bytes_total >> 20);
            tracing::info!(worker = %key, what = label, done = done_mib, all = total_mib, "download progress (MiB)");
        }
    })
}

pub(crate) fn parse_root_digest(label: &str, root: &str) -> Result<Digest, WorkerFailure> {
    Digest::parse(root)
        .map_err(|error| WorkerFailure::system_error(format!("{label}: `{root}`: {error}")))
}

pub(crate) fn fetch_failure(label: &str, error: &dyn std::error::Error) -> WorkerFailure {
    WorkerFailure::system_error(format!("failed to fetch {label}: {}", error_chain(error)))
}

fn is_remote(error: &TransferError) -> bool {
    matches!(error, TransferError::Remote { .. } | TransferError::Protocol)
}

/// Returns a user failure that names the output if the stage left it missing or invalid.
fn user_failure(label: &str, error: &TransferError) -> Option<WorkerFailure> {
    let text = match error {
        TransferError::File(FileError::Missing(path, _)) => {
            format!("{label} is missing: `{path}` does not exist in the stage's working directory")
        }
        TransferError::File(FileError::Io { .. }) => return None,
        TransferError::File(error) => format!("cannot upload {label}: {error}"),
        TransferError::Growing(_) | TransferError::Tree(_) => {
            format!("cannot upload {label}: {error}")
        }
        _ => return None,
    };
    Some(WorkerFailure::user_failure(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_between_failures_restarts_the_store_timeout() {
        let (mut failures, start) = (UploadFailures::default(), Instant::now());
        failures.record(start, 0);
        assert_eq!(failures.record(start + STORE_TIMEOUT, 1), STORE_TIMEOUT);
        assert_eq!(failures.record(start + STORE_TIMEOUT, RECOVERED_BYTES), Duration::ZERO);
    }
}
