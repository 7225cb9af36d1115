//! Remembers which nodes have downloaded large inputs, so that placement can prefer them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use runyard_scheduler::Demand;
use runyard_state::State;
use runyard_state::entity::ResolvedSource;
use runyard_types::{ByteSize, Digest, NodeName};

/// Maximum number of inputs that are remembered. A node's cache also evicts the oldest first.
const INPUTS_MAX: usize = 1_024;
/// Maximum number of nodes that are remembered for each input.
const NODES_MAX: usize = 16;
/// Maximum number of different preferences in one pass. The scheduler scores every node once for
/// each, so this bounds their cost.
const PREFERENCES_MAX: usize = 16;

/// The nodes that have recently reported each large input. It is only a hint: a node may have
/// evicted the input since.
#[derive(Debug, Default)]
pub(crate) struct InputLocations {
    /// Each input's size, and its nodes with the most recent last.
    inputs: BTreeMap<Digest, (u64, VecDeque<NodeName>)>,
    /// The keys of `inputs`, oldest first.
    order: VecDeque<Digest>,
}

impl InputLocations {
    /// Records that `node` has `bytes` of the tree `root`.
    pub(crate) fn record(&mut self, node: &NodeName, root: Digest, bytes: u64) {
        let (size, nodes) = self.inputs.entry(root).or_insert_with(|| {
            self.order.push_back(root);
            Default::default()
        });
        *size = bytes;
        nodes.retain(|listed_node| listed_node != node);
        nodes.push_back(node.clone());
        if nodes.len() > NODES_MAX {
            nodes.pop_front();
        }

        if self.order.len() > INPUTS_MAX {
            self.order.pop_front().and_then(|oldest| self.inputs.remove(&oldest));
        }
    }

    /// Tells the most urgent `demands` which nodes have their inputs.
    pub(crate) fn set_preferred_nodes(&self, state: &State, demands: &mut [Demand]) {
        if self.inputs.is_empty() {
            return;
        }

        let mut distinct_preferences = BTreeSet::new();
        // The tasks of a stage have the same inputs.
        for stage_demands in demands
            .chunk_by_mut(|a, b| a.key.parent == b.key.parent && a.key.project == b.key.project)
        {
            let mut preferred = BTreeMap::<NodeName, ByteSize>::new();
            for input in
                state.tasks.get(&stage_demands[0].key).into_iter().flat_map(|task| &task.inputs)
            {
                let ResolvedSource::Tree(root) = &input.source else { continue };
                let Some((bytes, nodes)) = self.inputs.get(root) else { continue };
                for node in nodes {
                    let sum = preferred.entry(node.clone()).or_default();
                    *sum = ByteSize(sum.0.saturating_add(*bytes));
                }
            }

            if !preferred.is_empty()
                && (distinct_preferences.len() < PREFERENCES_MAX
                    || distinct_preferences.contains(&preferred))
            {
                stage_demands
                    .iter_mut()
                    .for_each(|demand| demand.cached_inputs.clone_from(&preferred));
                distinct_preferences.insert(preferred);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::Command;
    use runyard_state::entity::ResolvedInput;
    use runyard_test_state::StateFixture;
    use tokio::sync::mpsc;

    use super::*;
    use crate::scheduling::placement::place_queued_tasks;
    use crate::{AgentCapabilities, LeaderSoftState};

    #[test]
    fn task_is_placed_on_the_node_that_has_its_input() {
        let root = Digest::of(b"rows");
        for holder in ["n1", "n2", "n3"] {
            let (mut env, live) = (StateFixture::new(), LeaderSoftState::new());
            for name in ["n1", "n2", "n3"] {
                env.node(name, &[]);
                let node = name.parse().expect("a name");
                live.open_session(&node, mpsc::channel(1).0, AgentCapabilities::default());
            }
            env.submit("version: 1\nname: p\nstages: { a: { run: x } }\n");
            let (name, from, source) = ("data".into(), "b.rows".into(), ResolvedSource::Tree(root));
            env.queue(
                "p-1/a",
                vec![ResolvedInput {
                    name,
                    declared_source: from,
                    source,
                    workspace_path: None,
                    matrix_dir: None,
                    warning: None,
                    arch: None,
                }],
            );
            let reported = [(root.to_string(), 1 << 30)].into();
            live.record_large_inputs(&holder.parse().expect("a name"), &reported);
            let entries = place_queued_tasks(&live, &env.state, env.state.clock.elapsed).0;
            let Command::Place(placements) = &entries[0][0] else { panic!("{entries:?}") };
            assert_eq!(placements[0].workers[0].node.as_str(), holder);
        }
    }

    #[test]
    fn locations_are_bounded() {
        let mut locations = InputLocations::default();
        for number in 0..2 * INPUTS_MAX {
            let node = format!("n{number}").parse().expect("a name");
            locations.record(&node, Digest::of(&number.to_le_bytes()), 1);
            locations.record(&node, Digest::of(b"popular"), 1);
        }
        assert_eq!((locations.inputs.len(), locations.order.len()), (INPUTS_MAX, INPUTS_MAX));
        assert!(locations.inputs.values().all(|(_, nodes)| nodes.len() <= NODES_MAX));
    }
}
