//! Runs blob transfers with bounded concurrency.
//!
//! Transfer futures are not `Send` (they hold async closures, for which the compiler cannot prove
//! it), so each runs to completion on one thread of the blocking pool. The tasks that it spawns run
//! on the multi-threaded runtime, alongside the agent's connections.
//!
//! Each transfer also needs blocking threads for file I/O. There are therefore far fewer permits
//! than threads: if transfers occupied every thread, they would deadlock.

use std::future::Future;
use std::sync::Arc;

use runyard_transport::task::blocking;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent data transfers. The blocking pool has 512 threads, and each transfer uses a
/// few.
const DATA_MAX: usize = 64;
/// Maximum concurrent log transfers. Logs have their own limit so that they do not wait behind
/// large datasets.
const LOGS_MAX: usize = 32;

/// Why a transfer ended without a result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TransferInterrupted {
    /// The cancellation token fired.
    #[error("the transfer was cancelled")]
    Cancelled,
    /// The transfer's task panicked or was aborted. Holds the cause, including any panic message.
    #[error("{0}")]
    TaskFailed(String),
}

/// Limits the number of concurrent data and log transfers.
#[derive(Debug)]
pub(crate) struct TransferPool {
    runtime: Handle,
    data: Arc<Semaphore>,
    logs: Arc<Semaphore>,
}

impl TransferPool {
    /// Creates a pool that runs transfers on the blocking threads of `runtime`.
    pub(crate) fn new(runtime: Handle) -> Self {
        let permits = |max| Arc::new(Semaphore::new(max));
        Self { runtime, data: permits(DATA_MAX), logs: permits(LOGS_MAX) }
    }

    /// Runs a transfer of code, inputs, outputs or similar data once a permit is free. Fails if
    /// `cancel` fires first or the transfer panics; a panic is logged.
    ///
    /// # Cancel safety
    /// If this future is dropped, the transfer continues until `cancel` fires. Whatever it has
    /// stored is either complete or invisible.
    pub(crate) async fn run_data_transfer<T, F, W>(
        &self,
        cancel: &CancellationToken,
        work: W,
    ) -> Result<T, TransferInterrupted>
    where
        T: Send + 'static,
        F: Future<Output = T>,
        W: FnOnce() -> F + Send + 'static,
    {
        self.run(&self.data, cancel, work).await
    }

    /// Like [`Self::run_data_transfer`], but for a log segment, using the log permits.
    pub(crate) async fn run_log_transfer<T, F, W>(
        &self,
        cancel: &CancellationToken,
        work: W,
    ) -> Result<T, TransferInterrupted>
    where
        T: Send + 'static,
        F: Future<Output = T>,
        W: FnOnce() -> F + Send + 'static,
    {
        self.run(&self.logs, cancel, work).await
    }

    async fn run<T, F, W>(
        &self,
        permits: &Arc<Semaphore>,
        cancel: &CancellationToken,
        work: W,
    ) -> Result<T, TransferInterrupted>
    where
        T: Send + 'static,
        F: Future<Output = T>,
        W: FnOnce() -> F + Send + 'static,
    {
        // Cancel-safe: a permit that has not been acquired goes to the next waiter.
        let permit = tokio::select! {
            permit = Arc::clone(permits).acquire_owned() => permit.map_err(|_| TransferInterrupted::Cancelled)?,
            () = cancel.cancelled() => return Err(TransferInterrupted::Cancelled),
        };

        let (handle, cancel) = (self.runtime.clone(), cancel.clone());
        let transfer = move || {
            // Hold the permit while the thread is occupied, even if the caller has stopped waiting.
            let _permit = permit;
            handle.block_on(async move {
                tokio::select! {
                    result = work() => Ok(result),
                    () = cancel.cancelled() => Err(TransferInterrupted::Cancelled),
                }
            })
        };
        let task = {
            let _runtime = self.runtime.enter();
            blocking(transfer)
        };

        match task.await {
            Ok(result) => result,
            Err(error) => {
                tracing::error!(%error, "transfer task failed");
                Err(TransferInterrupted::TaskFailed(error.to_string()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use runyard_testkit::scaled_timeout;
    use tokio::runtime::{Builder, Runtime};
    use tokio::task::JoinSet;

    use super::*;

    /// A timeout that only a deadlock reaches.
    const SOON: Duration = Duration::from_secs(60);

    /// Builds a runtime with one blocking thread per permit, plus one.
    fn runtime() -> Runtime {
        let threads = DATA_MAX + LOGS_MAX + 1;
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(2).max_blocking_threads(threads).enable_all();
        builder.build().expect("a runtime")
    }

    #[test]
    fn more_transfers_than_threads_do_not_deadlock() {
        let runtime = runtime();
        let transfers = Arc::new(TransferPool::new(runtime.handle().clone()));
        let all = async {
            let mut all = JoinSet::new();
            for _ in 0..3 * (DATA_MAX + LOGS_MAX) {
                let transfers = Arc::clone(&transfers);
                all.spawn(async move {
                    let work = || async {
                        // A slow transfer, so that every other one that can get a thread takes it.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        blocking(|| "read").await.expect("no panic")
                    };
                    transfers.run_data_transfer(&CancellationToken::new(), work).await
                });
            }
            all.join_all().await
        };
        let done =
            runtime.block_on(async { tokio::time::timeout(scaled_timeout(SOON), all).await });
        // Deadlocked transfers would block a normal shutdown.
        runtime.shutdown_background();
        let done = done.expect("they all wait for a thread");
        assert!(done.iter().all(|result| *result == Ok("read")));
    }

    #[test]
    fn panic_in_transfer_keeps_its_message() {
        async fn work() {
            panic!("index out of range");
        }
        let runtime = runtime();
        let transfers = TransferPool::new(runtime.handle().clone());
        let cancel = CancellationToken::new();
        let error =
            runtime.block_on(transfers.run_data_transfer(&cancel, work)).expect_err("it panicked");
        assert!(error.to_string().contains("index out of range"), "{error}");
    }

    #[test]
    fn log_transfer_bypasses_data_queue_and_waiting_transfer_can_be_cancelled() {
        let runtime = runtime();
        let transfers = TransferPool::new(runtime.handle().clone());
        let all = async {
            let (stop, leave) = (CancellationToken::new(), CancellationToken::new());
            let held = (0..DATA_MAX)
                .map(|_| transfers.run_data_transfer(&stop, std::future::pending::<()>));
            let others = async {
                while transfers.data.available_permits() > 0 {
                    tokio::task::yield_now().await;
                }
                assert_eq!(
                    transfers.run_log_transfer(&stop, || async { "sealed" }).await,
                    Ok("sealed")
                );
                leave.cancel();
                assert_eq!(
                    transfers.run_data_transfer(&leave, || async {}).await,
                    Err(TransferInterrupted::Cancelled)
                );
                stop.cancel();
            };
            tokio::join!(futures::future::join_all(held), others)
        };
        let done =
            runtime.block_on(async { tokio::time::timeout(scaled_timeout(SOON), all).await });
        runtime.shutdown_background();
        assert!(done.is_ok(), "a log waits for data, or one that was cancelled for its place");
    }
}
