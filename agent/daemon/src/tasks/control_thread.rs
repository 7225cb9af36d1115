//! The thread of the agent's own work: reconciler, session, the supervision of workers.
//!
//! A step of a worker's life takes microseconds, and each is followed by another task's. Handed on between the
//! threads of a pool, every one of them would wake a thread, which costs more than the step. What computes or
//! moves many bytes is done elsewhere: by the threads that may block, by transfers, by the gateway.
//!
//! It does open small files of workers, so a disk that hangs holds it up. Its [`LoopWatchdog`] show that.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// How often the thread shows that it gets on.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// When the thread last had time.
#[derive(Debug, Clone)]
pub(crate) struct LoopWatchdog(Arc<Mutex<Instant>>);

impl LoopWatchdog {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    fn tick(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// For how long the thread has done nothing but one thing.
    pub(crate) fn since_last_tick(&self) -> Duration {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }
}

/// Starts the thread. It ends when, after `stop`, all that `tracker` knows has ended.
pub(crate) fn start(
    stop: &CancellationToken,
    tracker: &TaskTracker,
) -> io::Result<(Handle, LoopWatchdog)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (stop, tracker) = (stop.clone(), tracker.clone());
    let watchdog = LoopWatchdog::new();
    let own = watchdog.clone();
    std::thread::Builder::new().name("control".into()).spawn(move || {
        runtime.block_on(async {
            // Cancel-safe: a clock.
            while tokio::time::timeout(TICK_INTERVAL, stop.cancelled()).await.is_err() {
                own.tick();
            }
            tracker.wait().await;
        });
        // What still blocks then, as a disk that hangs does, is not waited for.
        runtime.shutdown_background();
    })?;
    Ok((handle, watchdog))
}
