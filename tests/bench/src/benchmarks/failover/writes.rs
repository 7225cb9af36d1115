//! A continuously writing client, used to measure the longest write outage.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::BenchError;

/// Minimum time to observe writes after a fault; observation continues until writes resume.
const WATCHED: Duration = Duration::from_millis(1_500);
/// Timeout for writes to resume.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// A client that writes continuously on its own thread; it stops on drop.
pub(in crate::benchmarks) struct Writes {
    seen: Arc<WriteProgress>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct WriteProgress {
    stopped: AtomicBool,
    /// The acknowledgement time of each write, and the error that stopped the client, if any.
    at: Mutex<(Vec<Instant>, Option<String>)>,
}

/// The handle through which the client reports progress.
#[derive(Clone)]
pub(in crate::benchmarks) struct Report(Arc<WriteProgress>);

impl WriteProgress {
    fn at(&self) -> MutexGuard<'_, (Vec<Instant>, Option<String>)> {
        self.at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Report {
    pub(in crate::benchmarks) fn goes_on(&self) -> bool {
        !self.0.stopped.load(Ordering::Relaxed)
    }

    pub(in crate::benchmarks) fn acknowledged(&self) {
        self.0.at().0.push(Instant::now());
    }
}

impl Writes {
    pub(in crate::benchmarks) fn begin<F>(client: F) -> Self
    where
        F: AsyncFnOnce(Report) -> Result<(), BenchError> + Send + 'static,
    {
        let seen = Arc::new(WriteProgress::default());
        let report = Report(seen.clone());
        let thread = std::thread::spawn(move || {
            let ended = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(BenchError::from)
                .and_then(|runtime| runtime.block_on(client(report.clone())));
            if let Err(error) = ended {
                report.0.at().1 = Some(error.to_string());
            }
        });
        Self { seen, thread: Some(thread) }
    }

    /// Waits until `done` returns `true` for the acknowledgement times so far.
    fn wait(&self, done: impl Fn(&[Instant]) -> bool) -> Result<(), BenchError> {
        let give_up = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let (count, why) = {
                let at = self.seen.at();
                if done(&at.0) {
                    return Ok(());
                }
                (at.0.len(), at.1.clone())
            };
            if why.is_some() || Instant::now() > give_up {
                return Err(format!("no more writes after {count}: {why:?}").into());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(in crate::benchmarks) fn wait_flowing(&self) -> Result<(), BenchError> {
        self.wait(|at| at.len() > 50)
    }

    /// Returns the longest gap between acknowledged writes around `lost_at`, in milliseconds.
    pub(in crate::benchmarks) fn outage(&self, lost_at: Instant) -> Result<f64, BenchError> {
        let end = lost_at + WATCHED;
        self.wait(|at| at.last().is_some_and(|last| *last > end))?;
        let at = self.seen.at();
        let before = at.0.partition_point(|at| *at <= lost_at).saturating_sub(1);
        let gaps = at.0[before..].windows(2).map(|pair| pair[1] - pair[0]);
        Ok(gaps.max().unwrap_or_default().as_secs_f64() * 1_000.0)
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.seen.stopped.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // Any error is already recorded in `seen`.
            let _ = thread.join();
        }
    }
}
