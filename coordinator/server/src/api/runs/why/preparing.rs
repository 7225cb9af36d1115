//! Says how far the workers of an attempt are with their preparation, or what delays their result.

use std::cmp::Reverse;

use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::agent::Phase;
use runyard_state::entity::Attempt;
use runyard_support::truncate_with_ellipsis;
use runyard_types::{AttemptKey, WorkerKey};

const WORKERS_SHOWN: usize = 3;
const DETAIL_BYTES_MAX: usize = 400;

/// Returns the current steps in parentheses, beginning with the worker that has most left to fetch.
pub(super) fn describe_steps(
    soft_state: &LeaderSoftState,
    key: &AttemptKey,
    attempt: &Attempt,
) -> Option<String> {
    let mut steps = Vec::new();
    for (worker, rank) in attempt.workers.iter().zip(0..) {
        let report = soft_state.worker_report(&WorkerKey { attempt: key.clone(), rank });
        let report = report.filter(|it| {
            matches!(it.phase(), Phase::Preparing | Phase::Publishing) && !it.detail.is_empty()
        });
        let Some(report) = report else { continue };

        let left_bytes = report.download.map(|it| it.total_bytes.saturating_sub(it.done_bytes));
        let mut step = truncate_with_ellipsis(&report.detail, DETAIL_BYTES_MAX);
        if attempt.workers.len() > 1 {
            step = format!("{}: {step}", worker.node);
        }
        steps.push((Reverse(left_bytes), step));
    }
    steps.sort();

    let omitted = steps.len().saturating_sub(WORKERS_SHOWN);
    let mut shown: Vec<_> = steps.into_iter().take(WORKERS_SHOWN).map(|(_, step)| step).collect();
    shown.extend((omitted > 0).then(|| format!("and {omitted} more")));
    (!shown.is_empty()).then(|| format!(" ({})", shown.join("; ")))
}
