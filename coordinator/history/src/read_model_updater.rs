//! The background task that keeps the read model up to date with the state's events.
//!
//! The read model is the local database of indexes for lists and searches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runyard_state::{EventKind, EventNumber, State};
use runyard_support::error_chain;
use runyard_transport::retry::Backoff;
use runyard_transport::task::{BlockingError, blocking};
use tokio_util::sync::CancellationToken;

use crate::context::HistoryContext;
use crate::read_model::archives::RETRY_INTERVAL;
use crate::read_model::error::ReadModelError;

/// Minimum interval between updates.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// How many such intervals an update may wait while tasks run and no list of runs needs it.
const BUSY_INTERVALS_MAX: u32 = 20;
/// Initial retry delay after a failure. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_millis(100);
/// Maximum retry delay.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Maximum retry delay while the disk is full. It is short because an operator who frees space
/// checks at once whether that helped.
const DISK_FULL_RETRY_MAX: Duration = Duration::from_secs(5);
/// Delay between attempts to reach a leader. Each attempt also waits for one.
const LEADER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the read model up to date with the state's events until the coordinator stops.
///
/// `source` is the ID and generation of the cluster whose events are indexed.
pub async fn keep_updated(ctx: HistoryContext, source: (String, u64), stop: CancellationToken) {
    // After a restart, a coordinator in a cluster learns the latest committed entries only once it
    // hears from a leader.
    let is_state_current = AtomicBool::new(false);
    tokio::join!(
        index_events(&ctx, source, &is_state_current, &stop),
        wait_for_leader(&ctx, &is_state_current, &stop)
    );
}

/// Sets `is_state_current` once the state includes everything that was acknowledged before this coordinator
/// started.
async fn wait_for_leader(
    ctx: &HistoryContext,
    is_state_current: &AtomicBool,
    stop: &CancellationToken,
) {
    let leader_reached = async {
        while ctx.replicated.linearizable_view().await.is_err() {
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    };
    if stop.run_until_cancelled(leader_reached).await.is_some() {
        is_state_current.store(true, Ordering::Relaxed);
    }
}

async fn index_events(
    ctx: &HistoryContext,
    source: (String, u64),
    is_state_current: &AtomicBool,
    stop: &CancellationToken,
) {
    let mut changes = ctx.replicated.watch();
    let mut failures = 0_u32;
    while !stop.is_cancelled() {
        changes.mark_unchanged();
        // Load the flag before taking the view, so that the view is at least as recent.
        let is_state_current = is_state_current.load(Ordering::Relaxed);
        let view = ctx.replicated.local_view();

        let (archives, events_floor) = (view.state.archives.clone(), view.state.events_floor);
        let indexed = newest_event(&view.state);
        let read_model = Arc::clone(&ctx.read_model);
        let source = source.clone();
        let store = Arc::clone(&ctx.store);
        let update = blocking(move || {
            read_model
                .catch_up(&source, &view.state, is_state_current, &store)
                .inspect_err(|error| read_model.handle_catch_up_error(error))
        });

        if let Some(pause_max) = pause_max(update.await) {
            let pause = Backoff::new(RETRY_MIN, pause_max).delay_without_jitter(failures);
            tokio::select! {
                // Cancel-safe: a timer and a cancellation token.
                () = tokio::time::sleep(pause) => {}
                () = stop.cancelled() => break,
            }
            failures = failures.saturating_add(1);
            continue;
        }
        failures = 0;

        // Each batch wakes every database thread, so wait and combine many changes into one batch.
        // Lists need the read model for what has left the state, and to filter runs.
        let batching_pause = async {
            for _ in 0..BUSY_INTERVALS_MAX {
                tokio::time::sleep(UPDATE_INTERVAL).await;
                let view = ctx.replicated.local_view();
                let has_left =
                    view.state.archives != archives || view.state.events_floor != events_floor;
                let is_needed = has_left || has_run_change_after(&view.state, indexed);
                if is_needed || !is_state_current || view.state.active_tasks.is_empty() {
                    break;
                }
            }
        };
        tokio::select! {
            // Cancel-safe: timers, a `Notify` that stores its permit, and a cancellation token.
            () = batching_pause => {}
            () = ctx.read_model.corruption_detected.notified() => continue,
            () = stop.cancelled() => break,
        }
        tokio::select! {
            // Cancel-safe: a watch channel, a timer, a `Notify` that stores its permit, and a
            // cancellation token.
            changed = changes.changed() => if changed.is_err() { break },
            // Retry missing archive blobs, which may be available again.
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
            () = ctx.read_model.corruption_detected.notified() => {}
            () = stop.cancelled() => break,
        }
    }

    let read_model = Arc::clone(&ctx.read_model);
    if let Ok(Err(error)) = blocking(move || read_model.flush()).await {
        let error = error_chain(&error);
        tracing::warn!(error, "failed to flush read model; it will catch up at the next start");
    }
}

fn newest_event(state: &State) -> EventNumber {
    state.events.last().map_or(state.events_floor, |(number, _)| *number)
}

/// Returns whether a run has appeared or changed its state after the given event.
fn has_run_change_after(state: &State, (index, position): EventNumber) -> bool {
    let next: EventNumber = (index, position + 1);
    state.events.range(next..).any(|(_, event)| {
        matches!(
            event.kind,
            EventKind::RunSubmitted { .. }
                | EventKind::RunStarted { .. }
                | EventKind::RunFinished { .. }
                | EventKind::RunRetried { .. }
        )
    })
}

/// Returns the maximum backoff before the next attempt, or `None` if no retry is needed.
fn pause_max(result: Result<Result<(), ReadModelError>, BlockingError>) -> Option<Duration> {
    match result {
        Ok(Ok(())) => None,
        Ok(Err(ReadModelError::DiskFull)) => Some(DISK_FULL_RETRY_MAX),
        Ok(Err(_)) | Err(_) => Some(RETRY_MAX),
    }
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn new_run_ends_the_batching_pause_but_a_further_task_does_not() {
        let pipeline = "version: 3\nname: p\nstages: { a: { run: x }, b: { run: x } }\n";
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit(pipeline);
        env.queue("p-1/a", Vec::new());
        env.place("p-1/a", &["n1"]);
        let indexed = newest_event(&env.state);

        env.queue("p-1/b", Vec::new());
        assert!(!has_run_change_after(&env.state, indexed));
        env.submit(pipeline);
        assert!(has_run_change_after(&env.state, indexed));
    }
}
