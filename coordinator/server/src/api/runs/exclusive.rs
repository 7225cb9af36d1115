//! Explains why an exclusive stage is waiting when a previous attempt may still be running and that
//! cannot be confirmed.

use runyard_leader::liveness::replaceable_at;
use runyard_leader::node_timeouts::NodeTimeouts;
use runyard_state::State;
use runyard_state::entity::{Task, WorkerPhase};
use runyard_support::format_rfc3339;
use runyard_types::{AttemptKey, TimestampMs, WorkerKey};

/// Describes where the attempt is and when another may start, if its node is unreachable and its
/// lease has not expired.
pub(crate) fn describe_unreachable_attempt(
    state: &State,
    timeouts: NodeTimeouts,
    task: &Task,
) -> Option<String> {
    let lease = state.exclusive_lease_of(&task.key)?;
    let attempt = task.attempts.last().filter(|attempt| !attempt.is_lease_expired)?;
    let node = state.nodes.get(&attempt.workers.first()?.node)?;
    let attempt = AttemptKey { task: task.key.clone(), number: attempt.number };
    let (since, until) = replaceable_at(state, timeouts, node, &WorkerKey { attempt, rank: 0 })?;

    Some(format!(
        "it is on {}, which has been {} since {}; the stage is exclusive, so it stops itself within its \
         lease of {lease}, and a new attempt may start at {} unless the node returns first",
        node.name,
        node.shown_liveness(state.clock.wall),
        format_rfc3339(TimestampMs(since)),
        format_rfc3339(TimestampMs(until)),
    ))
}

/// Describes the earlier attempt that blocks the next one even though it has ended.
pub(crate) fn describe_blocking_attempt(state: &State, task: &Task) -> Option<String> {
    let lease = state.exclusive_lease_of(&task.key)?;
    let attempt = state.blocking_attempt(task)?;
    let worker = attempt.workers.iter().find(|worker| worker.phase != WorkerPhase::Released)?;
    let wedged_detail =
        worker.wedged.as_ref().map(|wedged| format!(": {wedged}")).unwrap_or_default();
    Some(format!(
        "processes of attempt {} may still be running on {}{wedged_detail}; the stage is exclusive, so a new attempt \
         starts when they have exited, or when the node is lost and the lease of {lease} has expired",
        attempt.number, worker.node
    ))
}
