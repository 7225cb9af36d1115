//! Runs a request that may take minutes, and streams its progress so that the client can tell a slow
//! request from a lost one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use runyard_proto::v1::StorageProgress;
use runyard_requests::grpc_status;
use runyard_transport::FairPermit;
use runyard_transport::task::{self, blocking};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The `total_bytes` of a step whose size is not known in advance.
pub(super) const UNKNOWN_SIZE: u64 = 0;

pub(crate) type JobStream<T> = ReceiverStream<Result<T, Status>>;

/// The link between a request's work and its response stream.
#[derive(Debug, Clone, Default)]
pub(super) struct StorageJob {
    progress: Arc<Mutex<StorageProgress>>,
    is_abandoned: Arc<AtomicBool>,
}

impl StorageJob {
    /// Starts a step. `total_bytes` may be [`UNKNOWN_SIZE`].
    pub(super) fn begin_step(&self, step: String, total_bytes: u64) -> Result<(), Status> {
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) =
            StorageProgress { step, done_bytes: 0, total_bytes };
        self.record_progress(0)
    }

    /// Records progress. Fails if the client has gone, so that the work stops.
    pub(super) fn record_progress(&self, bytes: u64) -> Result<(), Status> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner).done_bytes += bytes;
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Err(Status::cancelled("the client has disconnected"));
        }
        Ok(())
    }

    /// Runs blocking `work` once `scan_permits` has a permit.
    pub(super) async fn scan<T: Send + 'static>(
        self,
        scan_permits: Arc<Semaphore>,
        work: impl FnOnce(&Self) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        self.begin_step("waiting for other storage requests".to_owned(), UNKNOWN_SIZE)?;
        let permit = scan_permits.acquire_owned().await;

        let scan = blocking(move || {
            let _permit = permit;
            self.begin_step("reading the kept backups".to_owned(), UNKNOWN_SIZE)?;
            work(&self)
        });
        scan.await.map_err(grpc_status::task_failed("scan the blob store"))?
    }

    /// Streams the job's progress, and then the result of `work`. If the client disconnects, `work`
    /// goes on until it next reports progress.
    pub(super) fn respond<T: Send + 'static, R: Send + 'static>(
        self,
        permit: FairPermit<String>,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
        build_message: fn(Option<StorageProgress>, Option<T>) -> R,
    ) -> Response<JobStream<R>> {
        let (sender, receiver) = mpsc::channel(1);
        let mut work = Box::pin(work);

        drop(task::spawn("storage request", async move {
            let _permit = permit;
            let result = loop {
                if let Ok(result) = tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
                    break result;
                }
                let progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner).clone();
                // A client that has not read the last report needs no other.
                let _ = sender.try_send(Ok(build_message(Some(progress), None)));
                self.is_abandoned.store(sender.is_closed(), Ordering::Relaxed);
            };
            let _ = sender.send(result.map(|result| build_message(None, Some(result)))).await;
        }));
        Response::new(ReceiverStream::new(receiver))
    }
}
