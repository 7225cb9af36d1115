//! Where blobs are moved.
//!
//! The futures of a transfer can't be moved between threads (they hold async closures, for which
//! the compiler can't show it), so each runs on one thread of the blocking pool to its end. What it spawns runs
//! beside the agent's connections, on a runtime of several threads.
//!
//! Each also needs threads of that pool for the files that it reads and writes. So there are places for far fewer transfers than
//! threads: if transfers had them all, each would wait for another's for ever.

use std::future::Future;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Of data at a time. The pool has 512 threads, and each transfer takes a few.
const DATA_MAX: usize = 64;
/// Of logs at a time: they don't wait until large datasets have moved.
const LOGS_MAX: usize = 32;

/// The places for transfers.
#[derive(Debug)]
pub(crate) struct TransferPool {
    runtime: Handle,
    data: Arc<Semaphore>,
    logs: Arc<Semaphore>,
}

impl TransferPool {
    /// Transfers on the threads of `runtime`.
    pub(crate) fn new(runtime: Handle) -> Self {
        let places = |max| Arc::new(Semaphore::new(max));
        Self { runtime, data: places(DATA_MAX), logs: places(LOGS_MAX) }
    }

    /// Moves code, inputs, outputs and the like, once there is a place; `None` when `cancel` came first, or when the transfer
    /// panicked, which is in the log.
    ///
    /// # Cancel safety
    /// A dropped transfer goes on until `cancel`; what it has stored is whole or invisible.
    pub(crate) async fn data<T, F, W>(&self, cancel: &CancellationToken, work: W) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T>,
        W: FnOnce() -> F + Send + 'static,
    {
        self.run(&self.data, cancel, work).await
    }

    /// The same for a part of a log.
    pub(crate) async fn log<T, F, W>(&self, cancel: &CancellationToken, work: W) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T>,
        W: FnOnce() -> F + Send + 'static,
    {
        self.run(&self.logs, cancel, work).await
    }

    async fn run<T, F, W>(
        &self,
        places: &Arc<Semaphore>,
        cancel: &CancellationToken,
        work: W,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T>,
        W: FnOnce() -> F + Send + 'static,
    {
        // Cancel-safe: a place that was not given yet is given to the next.
        let place = tokio::select! {
            place = Arc::clone(places).acquire_owned() => place.ok()?,
            () = cancel.cancelled() => return None,
        };
        let (handle, cancel) = (self.runtime.clone(), cancel.clone());
        let moved = self.runtime.spawn_blocking(move || {
            // As long as the thread is taken, whoever still waits for it.
            let _place = place;
            handle.block_on(async move {
                tokio::select! {
                    done = work() => Some(done),
                    () = cancel.cancelled() => None,
                }
            })
        });
        match moved.await {
            Ok(done) => done,
            Err(error) => {
                tracing::error!(%error, "a transfer ended badly");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::runtime::{Builder, Runtime};
    use tokio::task::JoinSet;

    use super::*;

    /// What is waited for comes well within this, or never.
    const SOON: Duration = Duration::from_secs(60);

    /// One with as many threads that may block as there are places, and one more.
    fn runtime() -> Runtime {
        let threads = DATA_MAX + LOGS_MAX + 1;
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(2).max_blocking_threads(threads).enable_all();
        builder.build().expect("a runtime")
    }

    #[test]
    fn more_transfers_than_threads_do_not_wait_for_each_other_for_ever() {
        let runtime = runtime();
        let transfers = Arc::new(TransferPool::new(runtime.handle().clone()));
        let all = async {
            let mut all = JoinSet::new();
            for _ in 0..3 * (DATA_MAX + LOGS_MAX) {
                let transfers = Arc::clone(&transfers);
                all.spawn(async move {
                    let work = || async {
                        // By then, whoever can have a thread has one.
                        tokio::time::sleep(Duration::from_millis(50)).await;
                        tokio::task::spawn_blocking(|| "read").await.expect("no panic")
                    };
                    transfers.data(&CancellationToken::new(), work).await
                });
            }
            all.join_all().await
        };
        let done = runtime.block_on(async { tokio::time::timeout(SOON, all).await });
        // Those that wait for ever would hold up its end.
        runtime.shutdown_background();
        let done = done.expect("they all wait for a thread");
        assert!(done.iter().all(|said| *said == Some("read")));
    }

    #[test]
    fn a_log_does_not_wait_behind_data_and_who_waits_can_leave() {
        let runtime = runtime();
        let transfers = TransferPool::new(runtime.handle().clone());
        let all = async {
            let (stop, leave) = (CancellationToken::new(), CancellationToken::new());
            let held = (0..DATA_MAX).map(|_| transfers.data(&stop, std::future::pending::<()>));
            let others = async {
                while transfers.data.available_permits() > 0 {
                    tokio::task::yield_now().await;
                }
                assert_eq!(transfers.log(&stop, || async { "sealed" }).await, Some("sealed"));
                leave.cancel();
                assert_eq!(transfers.data(&leave, || async {}).await, None);
                stop.cancel();
            };
            tokio::join!(futures::future::join_all(held), others)
        };
        let done = runtime.block_on(async { tokio::time::timeout(SOON, all).await });
        runtime.shutdown_background();
        assert!(done.is_ok(), "a log waits for data, or one that was cancelled for its place");
    }
}
