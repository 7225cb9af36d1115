//! Tracks which desired set a node has received, and computes the next update.
//!
//! A *desired set* lists the workers that a node should run, and those that it should stop.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_encryption::EncryptionKey;
use runyard_proto::agent::DesiredSet;
use runyard_replication::StateView;
use runyard_state::State;
use runyard_state::entity::{Deployment, Node, Task};
use runyard_transport::limits::MESSAGE_BYTES_MAX;
use runyard_types::{NodeName, Parent};

use crate::replica_drain::ReplicaDrains;
use crate::soft_state::LeaderSoftState;
use crate::{desired_set, run_keys};

/// Size limit of a desired set: the agent's maximum message size, less headroom for data that is
/// added to its workers later.
const SET_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (1 << 20);

/// How long to delay an update that only removes workers. The delay costs the agent nothing, and
/// lets the update be coalesced with the next one.
const REMOVAL_DELAY_MS: u64 = 20;
/// The delay for a node with prefetched workers. Its set is large, and the next refill replaces it.
const PREFETCH_REMOVAL_DELAY_MS: u64 = 200;
/// How often to check whether a stopping replica has drained.
const DRAIN_POLL_MS: u64 = 100;

/// Tracks what a node has been sent in its current session.
#[derive(Debug, Default)]
pub struct PushState {
    sent_fingerprint: Option<Vec<u8>>,
    last_inputs: Option<DesiredSetInputs>,
    /// The workers that the node has been sent, as (project, worker key).
    sent_workers: BTreeSet<(String, String)>,
    drains: ReplicaDrains,
    /// When to check again for a delayed update: one that only removes workers, or a replica's stop.
    pub recheck_at_ms: Option<u64>,
}

impl PushState {
    /// Returns the desired set to send to the node now, or `None` if there is nothing to send.
    /// `now_ms` must come from a monotonic clock. The keys by which stages call deployments are
    /// derived from the cluster's `encryption_key`.
    pub fn next_update(
        &mut self,
        soft_state: &LeaderSoftState,
        view: &StateView,
        cluster_generation: u64,
        node: &NodeName,
        now_ms: u64,
        encryption_key: impl FnOnce() -> Option<Arc<EncryptionKey>>,
    ) -> Option<DesiredSet> {
        let inputs = DesiredSetInputs::for_node(&view.state, node);
        if inputs == self.last_inputs && inputs.is_some() {
            self.recheck_at_ms = None;
            return None;
        }

        let current_and_last = inputs.as_ref().zip(self.last_inputs.as_ref());
        let only_removes =
            current_and_last.is_some_and(|(inputs, before)| inputs.only_removes_workers(before));
        let has_prefetched =
            view.state.nodes.get(node).is_some_and(|node| !node.prefetch_successors.is_empty());
        let delay_ms = if has_prefetched { PREFETCH_REMOVAL_DELAY_MS } else { REMOVAL_DELAY_MS };
        if only_removes && *self.recheck_at_ms.get_or_insert(now_ms + delay_ms) > now_ms {
            // Check again at the next state change or at `recheck_at_ms`.
            return None;
        }

        self.recheck_at_ms = None;
        self.last_inputs = inputs;
        let mut set = desired_set::desired_set(&view.state, view.index, cluster_generation, node);
        run_keys::add_to_set(&mut set, &view.state, node, encryption_key);
        if self.drains.withhold_tombstones(&mut set, soft_state, &view.state, node, now_ms) {
            self.recheck_at_ms = Some(now_ms + DRAIN_POLL_MS);
        }
        let omitted = desired_set::limit_to_size(&mut set, &mut self.sent_workers, SET_BYTES_MAX);
        if omitted > 0 {
            tracing::debug!(%node, left_out = omitted, "node's desired set reached its size limit; deferring the rest");
        }

        let fingerprint = desired_set::fingerprint(&mut set);
        let has_changed = self.sent_fingerprint.as_ref() != Some(&fingerprint);
        has_changed.then(|| {
            self.sent_fingerprint = Some(fingerprint);
            set
        })
    }
}

/// The mutable parts of the state from which a node's desired set is derived. While they are
/// unchanged, so is the set, which saves a large cluster from recomputing every node's set on each
/// change.
#[derive(Debug)]
struct DesiredSetInputs {
    /// The node itself, followed by the nodes whose addresses its gang workers receive.
    nodes: Vec<Arc<Node>>,
    tasks: Vec<Arc<Task>>,
    /// The deployments, whose images the node keeps.
    deployments: Vec<Arc<Deployment>>,
}

impl DesiredSetInputs {
    /// Collects the inputs for a node. Returns `None` if it has routes or replicas.
    fn for_node(state: &State, name: &NodeName) -> Option<Self> {
        let node = state.nodes.get(name)?;
        if !node.gateway.is_empty() && !state.deployments.is_empty() {
            return None;
        }

        let mut nodes = vec![Arc::clone(node)];
        let mut tasks = Vec::with_capacity(node.workers.len());
        for key in &node.workers {
            if matches!(key.attempt.task.parent, Parent::Revision { .. }) {
                return None;
            }
            let task = state.tasks.get(&key.attempt.task)?;
            let (_, attempt) = state.attempt(&key.attempt)?;
            if attempt.workers.len() > 1 {
                nodes.extend(state.nodes.get(&attempt.workers.first()?.node).cloned());
            }
            tasks.push(Arc::clone(task));
        }
        Some(Self { nodes, tasks, deployments: state.deployments.values().cloned().collect() })
    }

    /// Returns whether the set built from these inputs adds no workers to the one built from
    /// `before`, and has nothing that awaits an update: no stop and no gang worker. A worker that
    /// was placed in advance, to follow a running one, needs no update in order to start.
    fn only_removes_workers(&self, before: &Self) -> bool {
        let (Some(node), Some(node_before)) = (self.nodes.first(), before.nodes.first()) else {
            return false;
        };

        let awaits_update = |task: &Arc<Task>| {
            task.attempts.iter().any(|attempt| attempt.stop.is_some() || attempt.workers.len() > 1)
        };
        node.orphans == node_before.orphans
            && node.workers.iter().all(|key| node_before.workers.contains(key))
            && !self.tasks.iter().any(awaits_update)
    }
}

impl PartialEq for DesiredSetInputs {
    /// Compares by pointer identity, because any change creates a new `Arc`.
    fn eq(&self, other: &Self) -> bool {
        fn all_ptr_eq<T>(a: &[Arc<T>], b: &[Arc<T>]) -> bool {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| Arc::ptr_eq(a, b))
        }
        all_ptr_eq(&self.nodes, &other.nodes)
            && all_ptr_eq(&self.tasks, &other.tasks)
            && all_ptr_eq(&self.deployments, &other.deployments)
    }
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;
    use runyard_types::Outcome;

    use super::*;

    #[test]
    fn removal_waits_for_the_next_refill_of_prefetched_workers() {
        let (mut env, soft_state) = (StateFixture::new(), LeaderSoftState::new());
        env.node("n1", &[]);
        env.submit(
            "version: 3\nname: p\nstages: { a: { run: x }, b: { run: x }, c: { run: x } }\n",
        );
        let [a, b, c] = ["p-1/a", "p-1/b", "p-1/c"].map(|task| {
            env.queue(task, Vec::new());
            env.place(task, &["n1"])
        });
        let name: NodeName = "n1".parse().expect("a name");
        let mut push = PushState::default();
        let mut sent_count = |state: &State, now_ms: u64| {
            let view = StateView { index: 1, state: Arc::new(state.clone()) };
            push.next_update(&soft_state, &view, 1, &name, now_ms, || None)
                .map(|set| set.workers.len())
        };
        assert_eq!(sent_count(&env.state, 0), Some(3));

        env.finish(a, Outcome::Succeeded, 0, Default::default());
        let node = Arc::make_mut(env.state.nodes.get_mut(&name).expect("a node"));
        node.prefetch_successors.insert(b, c);
        let counts = [0, REMOVAL_DELAY_MS, PREFETCH_REMOVAL_DELAY_MS]
            .map(|now_ms| sent_count(&env.state, now_ms));
        assert_eq!(counts, [None, None, Some(2)]);
    }
}
