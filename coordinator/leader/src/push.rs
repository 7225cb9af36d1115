//! Tracks which desired set a node has received, and computes the next update.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_proto::agent::DesiredSet;
use runyard_replication::StateView;
use runyard_state::State;
use runyard_state::entity::{Node, Task};
use runyard_transport::limits::MESSAGE_BYTES_MAX;
use runyard_types::{NodeName, Parent};

use crate::desired_set;

/// What a set may take: what an agent takes in one message, with room for what is said of its workers later.
const SET_BYTES_MAX: usize = MESSAGE_BYTES_MAX - (1 << 20);

/// How long a set waits that differs from the one before only in what is gone: the agent loses nothing by it, and what
/// comes next is sent with it.
const GONE_HELD_MS: u64 = 20;

/// What a node was sent in its session.
#[derive(Debug, Default)]
pub struct PushState {
    sent: Option<Vec<u8>>,
    made_of: Option<DesiredSetInputs>,
    /// The workers that it was told of.
    told: BTreeSet<(String, String)>,
    /// Until when a set waits in which something is gone, and nothing is new.
    pub held_ms: Option<u64>,
}

impl PushState {
    /// The set that the node is to be sent now; `None` if that changes nothing for it. `now_ms` is of a clock that only goes
    /// on.
    pub fn next(
        &mut self,
        view: &StateView,
        generation: u64,
        node: &NodeName,
        now_ms: u64,
    ) -> Option<DesiredSet> {
        let basis = DesiredSetInputs::of(&view.state, node);
        if basis == self.made_of && basis.is_some() {
            self.held_ms = None;
            return None;
        }
        let both = basis.as_ref().zip(self.made_of.as_ref());
        let only_gone = both.is_some_and(|(basis, before)| basis.only_lacks(before));
        if only_gone && *self.held_ms.get_or_insert(now_ms + GONE_HELD_MS) > now_ms {
            // Looked at again when more has changed, or then.
            return None;
        }
        self.held_ms = None;
        self.made_of = basis;
        let mut set = desired_set::desired_set(&view.state, view.index, generation, node);
        let left_out = desired_set::bound(&mut set, &mut self.told, SET_BYTES_MAX);
        if left_out > 0 {
            tracing::debug!(%node, left_out, "the node's desired set is full; the rest comes later");
        }
        let form = desired_set::fingerprint(&mut set);
        let is_news = self.sent.as_ref() != Some(&form);
        is_news.then(|| {
            self.sent = Some(form);
            set
        })
    }
}

/// All of the state that the set of a node is made of, beside what never changes: while it is the same, so is the
/// set, and a group of many nodes need not make the sets of all for each change of one.
#[derive(Debug)]
struct DesiredSetInputs {
    /// The node, and those whose address the ranks of its gangs are told.
    nodes: Vec<Arc<Node>>,
    tasks: Vec<Arc<Task>>,
}

impl DesiredSetInputs {
    /// `None` where deployments go into the set.
    fn of(state: &State, name: &NodeName) -> Option<Self> {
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
        Some(Self { nodes, tasks })
    }

    /// Whether a set made of this names none that one made of `before` does not, and nothing in it waits for a word:
    /// no stop, and no worker of a gang. Who waits for a room needs none to take it.
    fn only_lacks(&self, before: &Self) -> bool {
        let (Some(node), Some(known)) = (self.nodes.first(), before.nodes.first()) else {
            return false;
        };
        let waits = |task: &Arc<Task>| {
            task.attempts.iter().any(|one| one.stop.is_some() || one.workers.len() > 1)
        };
        node.orphans == known.orphans
            && node.workers.iter().all(|key| known.workers.contains(key))
            && !self.tasks.iter().any(waits)
    }
}

impl PartialEq for DesiredSetInputs {
    /// By identity: whatever changed is another.
    fn eq(&self, other: &Self) -> bool {
        fn same<T>(one: &[Arc<T>], other: &[Arc<T>]) -> bool {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| Arc::ptr_eq(a, b))
        }
        same(&self.nodes, &other.nodes) && same(&self.tasks, &other.tasks)
    }
}
