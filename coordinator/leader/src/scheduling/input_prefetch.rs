//! Chooses the trees that nodes download for the waiting tasks that they are expected to run.
//!
//! Every pass recomputes the lists from its finished plan. They hold no resources, and a new leader
//! needs nothing from the old one.

use std::collections::BTreeMap;

use prost::Message as _;
use runyard_proto::agent::{InputPrefetch, PrefetchTree};
use runyard_scheduler::SchedulingPlan;
use runyard_state::State;
use runyard_types::{Digest, NodeName, TaskKey};

use super::input_space::trees;
use super::locality::{keep_ranks, next_checkpoint};
use crate::captured_inputs::captured_roots;
use crate::soft_state::LeaderSoftState;

/// A smaller tree does not delay its task.
const TREE_BYTES_MIN: u64 = 1 << 20;
/// Limits on a node's list. It takes no further tree once it has reached either.
const TREES_MAX: usize = 64;
const LIST_BYTES_MAX: usize = 64 << 10;

/// Returns what each node should prefetch, for the most urgent task first.
pub(super) fn input_prefetches(
    soft_state: &LeaderSoftState,
    state: &State,
    plan: &SchedulingPlan,
) -> BTreeMap<NodeName, InputPrefetch> {
    let first = plan.waiting.first().map(|first| (&first.task, &plan.only_nodes_of_first));
    let reserved = plan.reservations.iter().map(|it| (&it.task, &it.nodes));

    let mut by_node = BTreeMap::<NodeName, InputPrefetch>::new();
    for (key, nodes) in first.into_iter().chain(reserved) {
        let inputs = inputs(soft_state, state, key);
        let mut nodes = nodes.clone();
        keep_ranks(state, key, &mut nodes, |node| node);

        for (node, rank) in nodes.into_iter().zip(0..) {
            for tree in inputs.iter().cloned().chain(checkpoint_parts(state, key, rank)) {
                let list = by_node.entry(node.clone()).or_default();
                let has_space = list.trees.len() < TREES_MAX && list.encoded_len() < LIST_BYTES_MAX;
                if has_space && !list.trees.contains(&tree) {
                    list.trees.push(tree);
                }
            }
        }
    }
    by_node
}

/// Returns the task's inputs and model, without captured traffic, which no node may cache.
fn inputs(soft_state: &LeaderSoftState, state: &State, key: &TaskKey) -> Vec<PrefetchTree> {
    // Without these reports, the pass has measured no input.
    let task = state.tasks.get(key).filter(|_| soft_state.has_input_space_reports());
    let Some(task) = task else { return Vec::new() };

    let captured = captured_roots(state, task);
    let wanted = trees(state, key).into_iter().filter(|(root, include)| {
        soft_state.input_size(&key.project, *root, include) >= Some(TREE_BYTES_MIN)
            && !captured.contains(&root.to_string())
    });
    wanted.take(TREES_MAX).map(|(root, include)| prefetch_tree(key, root, include)).collect()
}

fn checkpoint_parts(state: &State, key: &TaskKey, rank: u32) -> Vec<PrefetchTree> {
    let Some((checkpoint, _)) = next_checkpoint(state, key) else { return Vec::new() };
    let takes_all = !state.restores_own_shards(key);
    let wanted = checkpoint
        .parts
        .iter()
        .filter(|(writer, part)| (takes_all || **writer == rank) && part.bytes >= TREE_BYTES_MIN);
    wanted.map(|(_, part)| prefetch_tree(key, part.root, &[])).collect()
}

fn prefetch_tree(key: &TaskKey, root: Digest, include: &[String]) -> PrefetchTree {
    PrefetchTree {
        project: key.project.to_string(),
        root: root.to_string(),
        include: include.to_vec(),
    }
}
