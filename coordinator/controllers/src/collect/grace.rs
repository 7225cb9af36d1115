//! Extends garbage collection's grace period, in which unreferenced blobs are spared, over the
//! uploads of running attempts.
//!
//! An agent uploads outputs and checkpoints before it reports them. If they were collected in
//! between, no committed data would be lost, but the stage would have to run again.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_blobs::store::GracePeriod;
use runyard_proto::agent::Phase;
use runyard_state::State;
use runyard_types::{AttemptKey, ProjectName, WorkerKey};

use crate::context::ControllerContext;

/// The grace period of scheduled collections, and the limit of the extension.
pub const DEFAULT_GRACE: Duration = Duration::from_secs(24 * 3600);

/// Returns the `requested` grace period with its extensions, and the project's unfinished attempts.
pub(super) fn grace_period(
    ctx: &ControllerContext,
    state: &State,
    project: &ProjectName,
    requested: Duration,
) -> (GracePeriod, BTreeSet<AttemptKey>) {
    let now = ctx.replicated.elapsed(state);
    // How long ago this leader took over the blob store.
    let time_as_writer = ctx.store.time_as_writer();
    let mut grace = GracePeriod { duration: requested, ..GracePeriod::default() };
    let mut unfinished = BTreeSet::new();

    // Replicas have no outputs, and agents upload a lost log segment again.
    let keys =
        state.active_tasks.iter().filter(|key| key.project == *project && key.run().is_some());
    for task in keys.filter_map(|key| state.tasks.get(key)) {
        for attempt in task.attempts.iter().filter(|attempt| attempt.outcome.is_none()) {
            let age = attempt.placed_at_elapsed.map(|placed| now.0.saturating_sub(placed.0));
            let age = age.map_or(DEFAULT_GRACE, Duration::from_millis);
            let key = AttemptKey { task: task.key.clone(), number: attempt.number };
            unfinished.insert(key.clone());
            if age < time_as_writer {
                grace.for_attempts = grace.for_attempts.max(age.min(DEFAULT_GRACE));
                continue;
            }

            // Only the previous leader knew which chunks an upload in progress relies on.
            grace.duration = grace.duration.max(age.min(DEFAULT_GRACE));
            let may_be_uploading = |rank| {
                let report =
                    ctx.soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank });
                report.is_none_or(|report| {
                    ![Phase::Preparing as i32, Phase::Running as i32].contains(&report.phase)
                })
            };
            grace.assumes_use_at_takeover |=
                (0..attempt.workers.len() as u32).any(may_be_uploading);
        }
    }

    (grace, unfinished)
}
