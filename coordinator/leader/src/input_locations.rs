//! Which nodes have which large trees in their caches, as their agents report.

use std::collections::BTreeMap;

use runyard_proto::agent::CachedTrees;
use runyard_types::{Digest, NodeName};

/// Maximum number of trees that are remembered for each node.
const TREES_MAX: usize = 1_024;

/// The cached bytes of each tree, by its root and by node.
#[derive(Debug, Default)]
pub(crate) struct InputLocations(BTreeMap<Digest, BTreeMap<NodeName, u64>>);

impl InputLocations {
    /// Replaces what is known about `node`.
    pub(crate) fn set(&mut self, node: &NodeName, trees: &CachedTrees) {
        self.remove(node);
        for (root, bytes) in trees.bytes.iter().take(TREES_MAX) {
            if let Ok(root) = Digest::parse(root) {
                self.0.entry(root).or_default().insert(node.clone(), *bytes);
            }
        }
    }

    pub(crate) fn remove(&mut self, node: &NodeName) {
        self.0.retain(|_, nodes| {
            nodes.remove(node);
            !nodes.is_empty()
        });
    }

    /// Returns how many bytes of the trees `roots` each node has.
    pub(crate) fn cached_bytes(&self, roots: &[Digest]) -> BTreeMap<NodeName, u64> {
        let mut sums = BTreeMap::<NodeName, u64>::new();
        for (node, bytes) in roots.iter().filter_map(|root| self.0.get(root)).flatten() {
            let sum = sums.entry(node.clone()).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        sums
    }
}
