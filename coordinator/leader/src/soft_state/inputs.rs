//! The sizes of inputs, the disk space for them, and the nodes that have or should prefetch them.

use std::collections::BTreeMap;

use runyard_proto::agent::{CachedTrees, InputPrefetch, InputSpace};
use runyard_types::{Digest, NodeName, ProjectName};
use tokio::sync::watch;

use super::LeaderSoftState;
use crate::input_sizes::InputFiles;

impl LeaderSoftState {
    /// Records all large trees that a node has in its cache.
    pub fn set_cached_trees(&self, node: &NodeName, trees: &CachedTrees) {
        self.with_inner(|inner| inner.input_locations.set(node, trees));
    }

    /// Returns how many bytes of the trees `roots` each node has in its cache.
    pub(crate) fn cached_bytes(&self, roots: &[Digest]) -> BTreeMap<NodeName, u64> {
        self.with_inner(|inner| inner.input_locations.cached_bytes(roots))
    }

    pub(crate) fn set_input_prefetches(&self, by_node: BTreeMap<NodeName, InputPrefetch>) {
        self.input_prefetches.send_if_modified(|it| std::mem::replace(it, by_node) != *it);
    }

    /// Watches what each node should download for waiting tasks.
    pub fn watch_input_prefetches(&self) -> watch::Receiver<BTreeMap<NodeName, InputPrefetch>> {
        self.input_prefetches.subscribe()
    }

    /// Returns whether `node` is currently asked to prefetch inputs of `project`.
    pub fn is_prefetching(&self, node: &NodeName, project: &ProjectName) -> bool {
        let by_node = self.input_prefetches.borrow();
        by_node.get(node).is_some_and(|it| it.trees.iter().any(|it| it.project == project.as_str()))
    }

    /// Returns the inputs whose sizes placement has asked for since the last call.
    pub fn take_unmeasured_inputs(&self) -> Vec<InputFiles> {
        self.with_inner(|inner| std::mem::take(&mut inner.input_sizes.unmeasured))
    }

    /// Records the size of an input in bytes, or with `None` that it could not be measured.
    pub fn record_input_size(&self, input: &InputFiles, bytes: Option<u64>) {
        let now_ms = self.leadership_age_ms();
        self.with_inner(|inner| inner.input_sizes.record(input.id(), bytes, now_ms));
    }

    pub(crate) fn has_unmeasured_inputs(&self) -> bool {
        self.with_inner(|inner| !inner.input_sizes.unmeasured.is_empty())
    }

    /// Returns the size of an input in bytes, or `None` while it is being measured.
    pub(crate) fn input_size(
        &self,
        project: &ProjectName,
        root: Digest,
        include: &[String],
    ) -> Option<u64> {
        let now_ms = self.leadership_age_ms();
        self.with_inner(|inner| inner.input_sizes.size(project, root, include, now_ms))
    }

    pub(crate) fn has_input_space_reports(&self) -> bool {
        self.with_inner(|inner| {
            inner.connections.values().any(|connection| connection.health.input_space.is_some())
        })
    }

    pub(crate) fn input_space(&self, node: &NodeName) -> Option<InputSpace> {
        self.with_inner(|inner| inner.connections.get(node)?.health.input_space.clone())
    }
}
