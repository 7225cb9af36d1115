//! Steers tasks to the nodes that have their inputs, model or checkpoint, and each rank of a gang to
//! the node that has its shards. No task waits for such a node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use runyard_scheduler::Demand;
use runyard_state::State;
use runyard_state::entity::{Checkpoint, ResolvedSource, ResumePoint, Worker};
use runyard_types::{ByteSize, Digest, NodeName, TaskKey};

use super::input_space::trees;
use crate::soft_state::LeaderSoftState;

/// A node with less of a task's data is not worth a worse fit.
const PREFERRED_BYTES_MIN: u64 = 64 << 20;
/// Maximum number of preferred nodes for each task.
const NODES_MAX: usize = 64;
/// Maximum number of different preferences in one pass. The scheduler scores every node once for
/// each, so this bounds their cost.
const PREFERENCES_MAX: usize = 16;

/// Records in the most urgent `demands` how much of their data each node has.
pub(super) fn add_cached_inputs(
    soft_state: &LeaderSoftState,
    state: &State,
    demands: &mut [Demand],
) {
    // The tasks of a stage have the same inputs, but each has its own checkpoint.
    let has_same_data = |a: &Demand, b: &Demand| {
        (&a.key.project, &a.key.parent) == (&b.key.project, &b.key.parent)
            && [a, b].iter().all(|demand| next_checkpoint(state, &demand.key).is_none())
    };

    let mut preferences = BTreeSet::new();
    for group in demands.chunk_by_mut(has_same_data) {
        let preferred = preferred_nodes(soft_state, state, &group[0].key);
        let is_affordable = preferences.len() < PREFERENCES_MAX || preferences.contains(&preferred);
        if !preferred.is_empty() && is_affordable {
            group.iter_mut().for_each(|demand| demand.cached_inputs.clone_from(&preferred));
            preferences.insert(preferred);
        }
    }
}

fn preferred_nodes(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &TaskKey,
) -> BTreeMap<NodeName, ByteSize> {
    // `trees` has a replica's model, but lacks the optional inputs of a stage.
    let mut roots: BTreeSet<Digest> = trees(state, key).into_iter().map(|(root, _)| root).collect();
    for input in state.tasks.get(key).into_iter().flat_map(|task| &task.inputs) {
        if let ResolvedSource::Tree(root) = input.source
            && input.name != ResumePoint::INPUT_NAME
        {
            roots.insert(root);
        }
    }

    let mut cached = soft_state.cached_bytes(&Vec::from_iter(roots));
    if let Some((checkpoint, holders)) = next_checkpoint(state, key) {
        for (rank, part) in &checkpoint.parts {
            let Some(holder) = holders.get(*rank as usize) else { continue };
            let sum = cached.entry(holder.node.clone()).or_default();
            *sum = sum.saturating_add(part.bytes);
        }
    }

    let mut nodes = Vec::from_iter(cached);
    nodes.retain(|(_, bytes)| *bytes >= PREFERRED_BYTES_MIN);
    nodes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    nodes.into_iter().take(NODES_MAX).map(|(node, bytes)| (node, ByteSize(bytes))).collect()
}

/// Returns the checkpoint from which the task's next attempt will resume, and by rank the workers that
/// last saved or restored it. Their nodes have probably kept their parts.
pub(super) fn next_checkpoint<'s>(
    state: &'s State,
    key: &TaskKey,
) -> Option<(&'s Checkpoint, &'s [Worker])> {
    let task = state.tasks.get(key)?;
    let (checkpoint, saving_attempt) = match task.resumable_checkpoints().next() {
        Some((number, checkpoint)) => (checkpoint, task.attempt(number)),
        None => {
            let point = state.inherited_point(task)?;
            (&point.checkpoint, state.attempt(&point.attempt).map(|(_, attempt)| attempt))
        }
    };

    let last_started = task.attempts.iter().rev().find(|attempt| attempt.started_at.is_some());
    let holders = last_started.or(saving_attempt).map(|attempt| &attempt.workers[..]);
    Some((checkpoint, holders.unwrap_or_default()))
}

/// Orders the `workers` of a gang that restores its own shards, so that each node keeps its rank.
pub(super) fn keep_ranks<T>(
    state: &State,
    key: &TaskKey,
    workers: &mut [T],
    node_of: impl Fn(&T) -> &NodeName,
) {
    if workers.len() < 2 || !state.restores_own_shards(key) {
        return;
    }
    let Some((_, holders)) = next_checkpoint(state, key) else { return };

    // A new node gets the same rank in its reservation, for which it prefetches, as in the placement.
    workers.sort_by(|a, b| node_of(a).cmp(node_of(b)));
    for (rank, holder) in holders.iter().enumerate().take(workers.len()) {
        if let Some(index) = workers.iter().position(|worker| *node_of(worker) == holder.node) {
            workers.swap(rank, index);
        }
    }
}
