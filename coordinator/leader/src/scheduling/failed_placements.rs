//! Finds the devices and nodes that a retry should avoid because the task just hit an
//! infrastructure error or a hang there.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::{Attempt, Task, Worker};
use runyard_types::{Cause, DurationMs, NodeFault, NodeName, Outcome};

/// Number of consecutive errors on one node after which the whole node is avoided, not just the
/// devices.
const ERRORS_TO_AVOID_NODE: usize = 2;
/// How long a retry waits for other nodes than those blamed for a hang. The others may be held by
/// work that never ends.
const HANG_AVOIDANCE_MS: u64 = 600_000;

/// Returns the nodes blamed for the task's latest consecutive hangs, and until when to avoid them
/// on the elapsed clock. Earlier hangs count only while enough other nodes remain.
pub(super) fn hung_nodes(task: &Task, node_count: usize) -> (BTreeSet<NodeName>, DurationMs) {
    let spare_nodes = node_count.saturating_sub(task.nodes as usize);
    let attempts = task.attempts.iter().rev().filter(|attempt| !was_requeued(attempt));
    let mut blamed = BTreeSet::new();
    // `hang_that_caused_stop` is the diagnosis of the hang for which an attempt was stopped.
    for node in
        attempts.map_while(Attempt::hang_that_caused_stop).flat_map(|hang| &hang.nodes_to_avoid)
    {
        if blamed.len() < spare_nodes {
            blamed.insert(node.clone());
        }
    }
    (blamed, DurationMs(task.not_before.0.saturating_add(HANG_AVOIDANCE_MS)))
}

/// Returns the devices (`Some(uuid)`) involved in the task's latest consecutive errors, and
/// the nodes (`None`) that had at least `ERRORS_TO_AVOID_NODE` of those errors, or a [`NodeFault`].
pub(super) fn failed_placements(task: &Task) -> BTreeSet<(NodeName, Option<String>)> {
    let mut avoided = BTreeSet::new();
    let mut errors: BTreeMap<&NodeName, usize> = BTreeMap::new();
    let attempts = task.attempts.iter().rev().filter(|attempt| !was_requeued(attempt));
    for attempt in attempts.take_while(|attempt| is_error(attempt)) {
        let Some(worker) = culprit(attempt) else { continue };
        let devices = worker.devices.iter().cloned().map(Some);
        avoided.extend(devices.map(|device| (worker.node.clone(), device)));

        let node_errors = errors.entry(&worker.node).or_default();
        *node_errors += 1;
        if *node_errors >= ERRORS_TO_AVOID_NODE || had_node_fault(attempt) {
            avoided.insert((worker.node.clone(), None));
        }
    }
    avoided
}

/// Returns whether the attempt was requeued without having failed, as after a preemption.
fn was_requeued(attempt: &Attempt) -> bool {
    attempt.stop.as_ref().is_some_and(|stop| stop.is_requeued)
}

fn is_error(attempt: &Attempt) -> bool {
    matches!(attempt.outcome, Some(Outcome::Ended { cause: Cause::Error, .. }))
}

fn had_node_fault(attempt: &Attempt) -> bool {
    matches!(&attempt.outcome, Some(Outcome::Ended { reason, .. }) if NodeFault::from_reason(reason).is_some())
}

/// Returns the worker that caused the attempt's end. The placements of a gang's other workers are
/// not suspect.
fn culprit(attempt: &Attempt) -> Option<&Worker> {
    match attempt.workers.as_slice() {
        _ if attempt.hang_that_caused_stop().is_some() => None,
        [worker] => Some(worker),
        gang => gang.get(attempt.decisive_rank? as usize),
    }
}
