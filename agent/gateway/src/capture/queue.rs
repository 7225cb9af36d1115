//! The bounded queue from the threads that serve requests to the writer thread.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_capture::record::{LabelRecord, SkipReason};
use runyard_types::CaptureSettings;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::raw_request::RawRequest;
use super::spool::{LabelReceipt, SpoolName};
use crate::route::Route;

const QUEUED_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The memory of the uploads that are to be kept. It is apart, so that files cannot crowd out rows.
/// A burst must fit, because an upload stays here until its answer has ended, and never waits for the disk.
const UPLOAD_MEMORY_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Labels have their own limit, so that a flood of requests cannot keep them out.
const QUEUED_LABELS_MAX: usize = 256;
/// Ratings may use only part of `QUEUED_LABELS_MAX`, so that they cannot crowd out labels.
const QUEUED_RATINGS_MAX: usize = 128;
/// For how long requests gather, because waking the writer costs more than recording one.
const BATCH_TIME: Duration = Duration::from_millis(10);
/// How long a label's client waits for the disk.
const LABEL_TIMEOUT: Duration = Duration::from_secs(20);
/// Shorter than `LABEL_TIMEOUT`, because a person may be waiting for the response.
const RATING_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct CaptureQueue {
    batch: Mutex<Batch>,
    wake_writer: Condvar,
    /// The memory of the streamed answers that have not ended yet.
    stream_bytes: Arc<AtomicUsize>,
    upload_memory: UploadMemory,
}

#[derive(Debug)]
struct UploadMemory(Arc<Semaphore>);

impl Default for UploadMemory {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(UPLOAD_MEMORY_BYTES_MAX)))
    }
}

/// All that has been queued since the writer last looked.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The settings of all deployments that capture. They apply to the rest of the batch too.
    pub(super) settings: Option<BTreeMap<SpoolName, CaptureSettings>>,
    pub(super) requests: Vec<(Arc<SpoolName>, RawRequest)>,
    request_bytes: usize,
    pub(super) labels: Vec<(Arc<SpoolName>, LabelRecord, LabelReceipt)>,
    pub(super) skipped: BTreeMap<(Arc<SpoolName>, SkipReason), u64>,
    pub(super) is_last: bool,
}

/// Where a deployment's records go.
#[derive(Debug)]
pub(crate) struct CaptureTarget {
    pub(crate) settings: CaptureSettings,
    spool: Arc<SpoolName>,
    queue: Arc<CaptureQueue>,
}

impl Batch {
    fn is_urgent(&self) -> bool {
        self.is_last || self.settings.is_some() || !self.labels.is_empty()
    }

    fn is_empty(&self) -> bool {
        !self.is_urgent() && self.requests.is_empty()
    }
}

impl CaptureQueue {
    /// Passes the routes' settings to the writer. Must precede the records made under them.
    pub(crate) fn set_routes(&self, routes: &[Route]) {
        let settings = routes.iter().filter_map(capture_of);
        self.lock().settings = Some(settings.collect());
        self.wake_writer.notify_one();
    }

    /// Makes the writer end after what is queued now.
    pub(crate) fn stop(&self) {
        self.lock().is_last = true;
        self.wake_writer.notify_one();
    }

    /// Waits for a batch. After `timeout`, it may be empty.
    pub(super) fn take(&self, timeout: Duration) -> Batch {
        let waited = self.wake_writer.wait_timeout_while(self.lock(), timeout, |it| it.is_empty());
        let (batch, _) = waited.unwrap_or_else(PoisonError::into_inner);

        let is_gathering = |batch: &mut Batch| !batch.is_empty() && !batch.is_urgent();
        let gathered = self.wake_writer.wait_timeout_while(batch, BATCH_TIME, is_gathering);
        let (mut batch, _) = gathered.unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *batch)
    }

    fn lock(&self) -> MutexGuard<'_, Batch> {
        self.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn capture_of(route: &Route) -> Option<(SpoolName, CaptureSettings)> {
    let settings = route.capture.clone()?;
    let (project, deployment) = (route.project.clone(), route.deployment.clone());
    Some((SpoolName { project, deployment, dataset: settings.to.clone() }, settings))
}

impl CaptureTarget {
    /// Returns `None` if the route captures nothing.
    pub(crate) fn new(route: &Route, queue: &Arc<CaptureQueue>) -> Option<Self> {
        let (spool, settings) = capture_of(route)?;
        Some(Self { settings, spool: Arc::new(spool), queue: Arc::clone(queue) })
    }

    pub(super) fn stream_bytes(&self) -> &Arc<AtomicUsize> {
        &self.queue.stream_bytes
    }

    /// Reserves memory for an upload until it is written, if there is enough.
    pub(super) fn reserve_upload(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.queue.upload_memory.0).try_acquire_many_owned(bytes).ok()
    }

    /// Queues a request, or counts it if the queue is full.
    pub(super) fn push_request(&self, request: RawRequest) {
        let bytes = request.memory_bytes();
        let mut batch = self.queue.lock();
        if batch.request_bytes + bytes > QUEUED_BYTES_MAX {
            drop(batch);
            return self.count(SkipReason::QueueFull);
        }

        let was_empty = batch.is_empty();
        batch.request_bytes += bytes;
        batch.requests.push((Arc::clone(&self.spool), request));
        drop(batch);
        if was_empty {
            self.queue.wake_writer.notify_one();
        }
    }

    /// Counts something that is not recorded.
    pub(crate) fn count(&self, reason: SkipReason) {
        *self.queue.lock().skipped.entry((Arc::clone(&self.spool), reason)).or_default() += 1;
    }

    /// Returns once the label is synced to the spool. The error says why it may not be.
    pub(crate) async fn store_label(&self, label: LabelRecord) -> Result<(), &'static str> {
        let (receipt, stored) = oneshot::channel();
        let (limit, timeout) = match label.rating() {
            Some(_) => (QUEUED_RATINGS_MAX, RATING_TIMEOUT),
            None => (QUEUED_LABELS_MAX, LABEL_TIMEOUT),
        };
        {
            let mut batch = self.queue.lock();
            if batch.labels.len() >= limit {
                return Err("too many labels are waiting for the gateway's disk");
            }
            batch.labels.push((Arc::clone(&self.spool), label, receipt));
        }
        self.queue.wake_writer.notify_one();

        match tokio::time::timeout(timeout, stored).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err("the deployment's `capture` has just changed"),
            Err(_) => Err("timed out waiting for the gateway's disk"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_counts_requests_instead_of_waiting_for_the_writer() {
        let spool = SpoolName::example();
        let settings = CaptureSettings::new(spool.dataset.clone());
        let target = CaptureTarget { settings, spool: Arc::new(spool), queue: Arc::default() };
        for _ in 0..5 {
            let mut request = RawRequest::default();
            request.body.bytes = vec![0; QUEUED_BYTES_MAX / 4];
            target.push_request(request);
        }

        let batch = target.queue.take(Duration::ZERO);
        assert_eq!(batch.requests.len(), 3);
        assert_eq!(batch.skipped[&(Arc::clone(&target.spool), SkipReason::QueueFull)], 2);
    }
}
