//! An index of the nodes that fit a demand class, ordered by cost and updated as tasks are placed.
//!
//! A *demand class* stands for the queued tasks with the same request. A node's *cost* is its
//! placement score for that class; lower is better.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::NodeName;

use crate::class::DemandClass;
use crate::predicate::fits;
use crate::score::{TypicalWorkload, cost};
use crate::view::ClusterView;

/// The nodes that fit one demand class. The first use scans all nodes; later uses re-evaluate only
/// the nodes that have changed.
#[derive(Default)]
pub(crate) struct CandidateNodes {
    /// Pairs of cost and node index.
    ranked: BTreeSet<(i64, usize)>,
    /// The cost of each node that is in `ranked`, by node index.
    costs: Vec<Option<i64>>,
    /// Number of entries of `ClusterView::changed_nodes` already processed.
    changes_seen: usize,
}

impl CandidateNodes {
    /// Returns the cheapest nodes that share a network for a gang of `class`, or `None` if there
    /// are too few.
    pub(crate) fn pick(
        &mut self,
        view: &ClusterView<'_>,
        class: &DemandClass,
        workload: &TypicalWorkload,
    ) -> Option<Vec<usize>> {
        self.refresh(view, class, workload);
        first_gang(view, class, self.ranked.iter().map(|&(_, node_index)| node_index))
    }

    fn refresh(&mut self, view: &ClusterView<'_>, class: &DemandClass, workload: &TypicalWorkload) {
        if self.costs.is_empty() {
            self.costs = vec![None; view.nodes.len()];
            for node_index in 0..view.nodes.len() {
                self.update_cost(view, node_index, class, workload);
            }
        } else {
            // A node is often touched many times. Deduplicating limits the work to one full scan.
            let changed: BTreeSet<usize> =
                view.changed_nodes[self.changes_seen..].iter().copied().collect();
            for node_index in changed {
                self.update_cost(view, node_index, class, workload);
            }
        }
        self.changes_seen = view.changed_nodes.len();
    }

    fn update_cost(
        &mut self,
        view: &ClusterView<'_>,
        node_index: usize,
        class: &DemandClass,
        workload: &TypicalWorkload,
    ) {
        if let Some(old_cost) = self.costs[node_index].take() {
            self.ranked.remove(&(old_cost, node_index));
        }

        if fits(view, node_index, class) {
            let new_cost = cost(view, node_index, class, workload);
            self.costs[node_index] = Some(new_cost);
            self.ranked.insert((new_cost, node_index));
        }
    }
}

/// Returns the cheapest nodes for a demand by scanning all nodes. Used for classes with a single
/// member, which need no index.
pub(crate) fn pick_once(
    view: &ClusterView<'_>,
    class: &DemandClass,
    workload: &TypicalWorkload,
) -> Option<Vec<usize>> {
    let fitting = (0..view.nodes.len()).filter(|&node_index| fits(view, node_index, class));
    let mut ranked: Vec<(i64, usize)> =
        fitting.map(|node_index| (cost(view, node_index, class, workload), node_index)).collect();
    if class.gang_size == 1 {
        return ranked.into_iter().min().map(|(_, node_index)| vec![node_index]);
    }

    ranked.sort_unstable();
    first_gang(view, class, ranked.into_iter().map(|(_, node_index)| node_index))
}

/// Returns the cheapest of the fitting nodes that have the fewest of a revision's replicas, so that
/// the loss of one node takes as few of them as possible.
pub(crate) fn pick_spread(
    view: &ClusterView<'_>,
    class: &DemandClass,
    workload: &TypicalWorkload,
    replicas_by_node: &BTreeMap<NodeName, u32>,
) -> Option<usize> {
    let fitting = (0..view.nodes.len()).filter(|&node_index| fits(view, node_index, class));
    fitting.min_by_key(|&node_index| {
        let replicas = replicas_by_node.get(view.nodes[node_index].name).copied().unwrap_or(0);
        (replicas, cost(view, node_index, class, workload))
    })
}

/// Walks `ranked` in order of preference and returns the first complete gang whose nodes share a
/// network.
pub(crate) fn first_gang(
    view: &ClusterView<'_>,
    class: &DemandClass,
    ranked: impl Iterator<Item = usize>,
) -> Option<Vec<usize>> {
    let mut by_network: Vec<Vec<usize>> = vec![Vec::new(); view.networks.len()];
    for node_index in ranked {
        if class.gang_size == 1 {
            return Some(vec![node_index]);
        }

        for &network in &view.nodes[node_index].networks {
            // If the demand names a network, only that one counts. `Some(None)` is a network
            // without nodes.
            if class.network.is_some_and(|required| required != Some(network)) {
                continue;
            }

            let gang = &mut by_network[network];
            // Do not count a node twice if it lists the same network twice.
            if gang.last() != Some(&node_index) {
                gang.push(node_index);
            }
            if gang.len() == class.gang_size {
                return Some(std::mem::take(gang));
            }
        }
    }
    None
}
