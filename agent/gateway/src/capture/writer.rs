//! The thread that moves records from the queue to the spools.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_support::wall_ms;
use runyard_types::TimestampMs;
use tokio_util::task::TaskTracker;

use super::queue::{Batch, CaptureQueue};
use super::spools::{CaptureSpools, spool_to_fill};

/// The longest time between two looks at the spools.
const TICK: Duration = Duration::from_millis(250);
/// Takes the place of [`TICK`] while no deployment captures.
const IDLE_TICK: Duration = Duration::from_secs(3_600);

/// Ends the thread when it is dropped.
#[derive(Debug)]
pub(crate) struct CaptureWriter(Arc<CaptureQueue>);

impl CaptureWriter {
    /// Starts the thread, which counts as a task of `tracker`.
    pub(crate) fn start(
        queue: &Arc<CaptureQueue>,
        spools: &Arc<CaptureSpools>,
        tracker: &TaskTracker,
    ) -> io::Result<Self> {
        let writer = Self(Arc::clone(queue));
        let (queue, spools, token) = (Arc::clone(queue), Arc::clone(spools), tracker.token());
        std::thread::Builder::new().name("gateway-capture".into()).spawn(move || {
            let _running = token;
            run(&queue, &spools);
        })?;
        Ok(writer)
    }
}

impl Drop for CaptureWriter {
    fn drop(&mut self) {
        self.0.stop();
    }
}

fn run(queue: &CaptureQueue, spools: &CaptureSpools) {
    spools.load();
    loop {
        let tick = if spools.lock().is_empty() { IDLE_TICK } else { TICK };
        let batch = queue.take(tick);
        let is_last = batch.is_last;
        write(batch, spools);

        if is_last {
            spools.lock().values_mut().for_each(|spool| spool.save());
            return;
        }
        spools.maintain(Instant::now(), TimestampMs(wall_ms()));
    }
}

/// Writes a batch. Records whose spool has been deleted are discarded.
fn write(batch: Batch, spools: &CaptureSpools) {
    if let Some(settings) = batch.settings {
        spools.set_settings(settings);
    }

    let mut spools = spools.lock();
    for ((name, reason), count) in batch.skipped {
        if let Some(spool) = spools.get_mut(&*name) {
            spool.count(reason, count);
        }
    }
    for (name, request) in batch.requests {
        if let Some(spool) = spool_to_fill(&mut spools, &name) {
            spool.add_request(request);
        }
    }
    for (name, label, receipt) in batch.labels {
        if let Some(spool) = spool_to_fill(&mut spools, &name) {
            spool.add_label(label, receipt);
        }
    }
    spools.values_mut().for_each(|spool| spool.flush());
}
