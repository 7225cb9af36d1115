//! An index of the nodes that fit a demand class, ordered by cost and updated as tasks are placed.

use std::collections::BTreeSet;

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
    prices: Vec<Option<i64>>,
    /// Number of entries of `ClusterView::touched` already processed.
    read_to: usize,
}

impl CandidateNodes {
    /// Returns the cheapest nodes that share a network for a gang of `class`, or `None` if there
    /// are too few.
    pub(crate) fn pick(
        &mut self,
        view: &ClusterView<'_>,
        class: &DemandClass,
        typical: &TypicalWorkload,
    ) -> Option<Vec<usize>> {
        self.refresh(view, class, typical);
        first_gang(view, class, self.ranked.iter().map(|&(_, number)| number))
    }

    fn refresh(&mut self, view: &ClusterView<'_>, class: &DemandClass, typical: &TypicalWorkload) {
        if self.prices.is_empty() {
            self.prices = vec![None; view.nodes.len()];
            for number in 0..view.nodes.len() {
                self.price(view, number, class, typical);
            }
        } else {
            // A node is often touched many times. Deduplicating limits the work to one full scan.
            let new: BTreeSet<usize> = view.touched[self.read_to..].iter().copied().collect();
            for number in new {
                self.price(view, number, class, typical);
            }
        }
        self.read_to = view.touched.len();
    }

    fn price(
        &mut self,
        view: &ClusterView<'_>,
        number: usize,
        class: &DemandClass,
        typical: &TypicalWorkload,
    ) {
        if let Some(old) = self.prices[number].take() {
            self.ranked.remove(&(old, number));
        }
        if fits(view, number, class) {
            let price = cost(view, number, class, typical);
            self.prices[number] = Some(price);
            self.ranked.insert((price, number));
        }
    }
}

/// Returns the cheapest nodes for a demand by scanning all nodes. Used for classes with a single
/// member, which need no index.
pub(crate) fn pick_once(
    view: &ClusterView<'_>,
    class: &DemandClass,
    typical: &TypicalWorkload,
) -> Option<Vec<usize>> {
    let fitting = (0..view.nodes.len()).filter(|&number| fits(view, number, class));
    let mut ranked: Vec<(i64, usize)> =
        fitting.map(|number| (cost(view, number, class, typical), number)).collect();
    if class.gang == 1 {
        return ranked.into_iter().min().map(|(_, number)| vec![number]);
    }
    ranked.sort_unstable();
    first_gang(view, class, ranked.into_iter().map(|(_, number)| number))
}

/// Walks `ranked` in order of preference and returns the first complete gang whose nodes share a
/// network.
pub(crate) fn first_gang(
    view: &ClusterView<'_>,
    class: &DemandClass,
    ranked: impl Iterator<Item = usize>,
) -> Option<Vec<usize>> {
    let mut by_network: Vec<Vec<usize>> = vec![Vec::new(); view.networks.len()];
    for number in ranked {
        if class.gang == 1 {
            return Some(vec![number]);
        }
        for &network in &view.nodes[number].networks {
            // If the demand names a network, only that network counts.
            if class.network.is_some_and(|wanted| wanted != Some(network)) {
                continue;
            }
            let gang = &mut by_network[network];
            // Do not count a node twice if it lists the same network twice.
            if gang.last() != Some(&number) {
                gang.push(number);
            }
            if gang.len() == class.gang {
                return Some(std::mem::take(gang));
            }
        }
    }
    None
}
