//! The control thread, which runs the reconciler, the session and worker supervision.
//!
//! A step in a worker's lifecycle takes microseconds and is followed by a step in another task. On
//! a thread pool, each handoff would wake a thread, which costs more than the step. Heavy
//! computation and bulk I/O run elsewhere: on the blocking pool, in transfers and in the gateway.
//!
//! The thread does open small worker files, so a hung disk stalls it. Its [`LoopWatchdog`] detects
//! that.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Interval between watchdog ticks.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The time of the control loop's last tick; used to detect a stalled agent.
#[derive(Debug, Clone)]
pub(crate) struct LoopWatchdog(Arc<Mutex<Instant>>);

impl LoopWatchdog {
    fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    fn tick(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
    }

    /// Returns the time since the control loop last ticked.
    pub(crate) fn since_last_tick(&self) -> Duration {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).elapsed()
    }
}

/// Starts the control thread. It exits once `stop` is cancelled and all tasks in `tracker` have
/// ended.
pub(crate) fn start(
    stop: &CancellationToken,
    tracker: &TaskTracker,
) -> io::Result<(Handle, LoopWatchdog)> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (stop, tracker) = (stop.clone(), tracker.clone());
    let watchdog = LoopWatchdog::new();
    let thread_watchdog = watchdog.clone();

    std::thread::Builder::new().name("control".into()).spawn(move || {
        runtime.block_on(async {
            // Cancel-safe: only a timer and a token.
            while tokio::time::timeout(TICK_INTERVAL, stop.cancelled()).await.is_err() {
                thread_watchdog.tick();
            }
            tracker.wait().await;
        });
        // Do not wait for blocking tasks, which may be stuck on a hung disk.
        runtime.shutdown_background();
    })?;
    Ok((handle, watchdog))
}
