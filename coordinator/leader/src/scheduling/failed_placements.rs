//! Where a task has just failed by a fault that is not its own, and is better not tried again.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::{Attempt, Task, Worker};
use runyard_types::{Cause, NodeName, Outcome};

/// Errors in a row on one node after which the node is avoided, not its devices alone.
const OF_NODE: usize = 2;

/// The devices (`Some(uuid)`) of the errors that the task ended in last, one after the other, and the nodes (`None`)
/// that had several of them.
pub(super) fn failed_placements(task: &Task) -> BTreeSet<(NodeName, Option<String>)> {
    let mut places = BTreeSet::new();
    let mut errors: BTreeMap<&NodeName, usize> = BTreeMap::new();
    let tries = task.attempts.iter().rev().filter(|attempt| !is_given_back(attempt));
    for attempt in tries.take_while(|attempt| is_error(attempt)) {
        let Some(worker) = culprit(attempt) else { continue };
        let devices = worker.devices.iter().cloned().map(Some);
        places.extend(devices.map(|device| (worker.node.clone(), device)));
        let on_node = errors.entry(&worker.node).or_default();
        *on_node += 1;
        if *on_node >= OF_NODE {
            places.insert((worker.node.clone(), None));
        }
    }
    places
}

/// It waited for the room of another and was taken back: nothing of it failed.
fn is_given_back(attempt: &Attempt) -> bool {
    attempt.stop.as_ref().is_some_and(|stop| stop.given_back)
}

fn is_error(attempt: &Attempt) -> bool {
    matches!(attempt.outcome, Some(Outcome::Ended { cause: Cause::Error, .. }))
}

/// Of a gang, the worker whose end was the attempt's: the others' places are as good as before.
fn culprit(attempt: &Attempt) -> Option<&Worker> {
    match attempt.workers.as_slice() {
        [only] => Some(only),
        gang => gang.get(attempt.decisive? as usize),
    }
}
