//! Tracks workers that an agent runs but the state does not know, for example after a restore.

use std::collections::BTreeSet;

use runyard_state::entity::WorkerPhase;
use runyard_state::{Command, SetOrphans, State};
use runyard_types::{NodeName, ProjectName, WorkerKey};

use crate::soft_state::LeaderSoftState;

/// Records the agent's own list of orphans: workers that it has but that are not in its desired
/// set. The keys have no project, so each project whose work the node has run is tried.
pub fn note(live: &LeaderSoftState, state: &State, node: &NodeName, keys: &[String]) {
    if keys.is_empty() {
        return;
    }
    let projects = live.projects(node);
    let known = live.orphans(node);
    for text in keys {
        if known.iter().any(|key| key.to_string() == *text) {
            continue;
        }
        let parsed = |project: &ProjectName| WorkerKey::parse(project, text).ok();
        let released = projects.iter().filter_map(parsed).find(|key| {
            let task = &key.attempt.task;
            if task.run().is_some_and(|run| state.is_archived(&task.project, run)) {
                return true;
            }
            let worker = state.worker(key).map(|(_, worker)| worker);
            worker.is_some_and(|w| w.node == *node && w.phase == WorkerPhase::Released)
        });
        if let Some(key) = released {
            live.add_orphan(node, key);
        }
    }
}

/// Returns a command that updates the node's orphans if they differ from those in the state.
pub fn orphans_update(live: &LeaderSoftState, state: &State, node: &NodeName) -> Option<Command> {
    let listed = state.nodes.get(node)?;
    let orphans = unknown(state, node, live.orphans(node));
    let is_listed = orphans.iter().eq(listed.orphans.keys());
    if is_listed && state.forgotten_orphans(node).is_empty() {
        return None;
    }
    tracing::warn!(%node, orphans = orphans.len(), "set of orphaned workers changed");
    let orphans = orphans.into_iter().collect();
    Some(Command::SetOrphans(SetOrphans { node: node.clone(), orphans }))
}

/// Filters out the workers that the state now knows.
fn unknown(state: &State, node: &NodeName, all: BTreeSet<WorkerKey>) -> BTreeSet<WorkerKey> {
    let is_known = |key: &WorkerKey| {
        let worker = state.worker(key).map(|(_, worker)| worker);
        worker.is_some_and(|w| w.node == *node && w.phase != WorkerPhase::Released)
    };
    all.into_iter().filter(|key| !is_known(key)).collect()
}
