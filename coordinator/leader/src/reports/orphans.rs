//! Tracks workers that an agent runs but the state does not know, for example after a restore.

use std::collections::BTreeSet;

use runyard_state::entity::WorkerPhase;
use runyard_state::{Command, SetOrphans, State};
use runyard_types::{NodeName, ProjectName, WorkerKey};

use crate::soft_state::LeaderSoftState;

/// Records the agent's own list of orphans: workers that it has but that are not in its desired
/// set. The keys have no project, so each project whose work the node has run is tried.
pub fn record_orphans(
    soft_state: &LeaderSoftState,
    state: &State,
    node: &NodeName,
    keys: &[String],
) {
    if keys.is_empty() {
        return;
    }

    let projects = soft_state.granted_projects(node);
    let orphans = soft_state.orphans(node);
    for text in keys {
        if orphans.iter().any(|key| key.to_string() == *text) {
            continue;
        }

        let parse_in = |project: &ProjectName| WorkerKey::parse(project, text).ok();
        let released = projects.iter().filter_map(parse_in).find(|key| {
            let task = &key.attempt.task;
            if task.run().is_some_and(|run| state.is_archived(&task.project, run)) {
                return true;
            }
            let worker = state.worker(key).map(|(_, worker)| worker);
            worker
                .is_some_and(|worker| worker.node == *node && worker.phase == WorkerPhase::Released)
        });
        if let Some(key) = released {
            soft_state.add_orphan(node, key);
        }
    }
}

/// Returns a command that updates the node's orphans if they differ from those in the state.
pub fn set_orphans_command(
    soft_state: &LeaderSoftState,
    state: &State,
    node: &NodeName,
) -> Option<Command> {
    let recorded_node = state.nodes.get(node)?;
    let orphans = without_known_workers(state, node, soft_state.orphans(node));
    let is_unchanged = orphans.iter().eq(recorded_node.orphans.keys());
    // Forgotten orphans are attempts of known tasks that a restore lost. The command stops them.
    if is_unchanged && state.forgotten_orphans(node).is_empty() {
        return None;
    }

    tracing::warn!(%node, orphans = orphans.len(), "set of orphaned workers changed");
    let orphans = orphans.into_iter().collect();
    Some(Command::SetOrphans(SetOrphans { node: node.clone(), orphans }))
}

/// Filters out the workers that the state now knows.
fn without_known_workers(
    state: &State,
    node: &NodeName,
    orphans: BTreeSet<WorkerKey>,
) -> BTreeSet<WorkerKey> {
    let is_known = |key: &WorkerKey| {
        let worker = state.worker(key).map(|(_, worker)| worker);
        worker.is_some_and(|worker| worker.node == *node && worker.phase != WorkerPhase::Released)
    };
    orphans.into_iter().filter(|key| !is_known(key)).collect()
}
