//! Summarizes the metric series of ended attempts, so that their first comparison is quick.
//!
//! An agent *seals* a series by storing it in the blob store, one segment at a time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_history::curves::{AttemptSelection, CurveReader};
use runyard_state::entity::Task;
use runyard_state::{EventKind, EventNumber, State};
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use runyard_types::TaskKey;
use tokio_util::sync::CancellationToken;

use crate::context::ServerContext;

const INTERVAL: Duration = Duration::from_secs(1);
/// Shorter series are parsed as quickly as a summary is written.
const SERIES_BYTES_MIN: u64 = 64 << 10;
/// How long to wait for the end of a series, which an agent seals after the attempt has ended.
const SEAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Summarizes series, one task at a time, until `stop`.
pub(crate) async fn run(ctx: ServerContext, stop: CancellationToken) {
    let mut changes = ctx.replicated.watch();
    let mut ended_tasks = EndedTasks::after(&ctx.replicated.local_view().state);

    let work = async {
        loop {
            let ready = ended_tasks.take_sealed(&ctx.replicated.local_view().state);
            for key in ready {
                let ctx = ctx.clone();
                drop(blocking(move || summarize(&ctx, &key)).await);
            }

            tokio::time::sleep(INTERVAL).await;
            if ended_tasks.waiting_since.is_empty() && changes.changed().await.is_err() {
                return;
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Reads the task's curves, which leaves their summary in the cache.
fn summarize(ctx: &ServerContext, key: &TaskKey) {
    let view = ctx.replicated.local_view();
    let Some(task) = view.state.tasks.get(key) else { return };
    let reader = CurveReader { store: &ctx.store, cache: &ctx.metric_summaries };
    if let Err(error) = reader.read(&view.state, task, AttemptSelection::Latest) {
        tracing::debug!(task = %key, error = error_chain(&error), "failed to summarize metrics");
    }
}

/// The tasks with an attempt that has ended, until their series are sealed.
#[derive(Debug)]
struct EndedTasks {
    last_event: EventNumber,
    waiting_since: BTreeMap<TaskKey, Instant>,
}

impl EndedTasks {
    fn after(state: &State) -> Self {
        let last_event = state.events.last().map_or((0, 0), |(number, _)| *number);
        Self { last_event, waiting_since: BTreeMap::new() }
    }

    /// Returns the tasks whose series are now worth summarizing.
    fn take_sealed(&mut self, state: &State) -> Vec<TaskKey> {
        let (log_index, position) = self.last_event;
        for (number, event) in state.events.range((log_index, position + 1)..) {
            self.last_event = *number;
            if let EventKind::AttemptFinished { task, .. } = &event.kind {
                self.waiting_since.insert(task.clone(), Instant::now());
            }
        }

        let mut ready = Vec::new();
        self.waiting_since.retain(|key, since| {
            let Some(task) = state.tasks.get(key) else { return false };
            let is_open = awaits_seal(task) && since.elapsed() < SEAL_TIMEOUT;
            let workers = task.attempts.iter().flat_map(|attempt| &attempt.workers);
            if !is_open
                && workers.map(|worker| worker.metrics.sealed_to).sum::<u64>() >= SERIES_BYTES_MIN
            {
                ready.push(key.clone());
            }
            is_open
        });
        ready
    }
}

/// Returns whether more of the last attempt's series is expected. A worker that reported nothing
/// seals nothing.
/// A series' `sealed_to` is the number of its bytes that are sealed.
fn awaits_seal(task: &Task) -> bool {
    let workers = task.attempts.last().map_or(&[][..], |attempt| &attempt.workers);
    let sealed_series = || workers.iter().map(|worker| &worker.metrics);
    sealed_series().any(|series| series.sealed_to > 0 && !series.complete)
        || !task.result.metrics.is_empty() && sealed_series().all(|series| series.sealed_to == 0)
}
