//! The disk space that a node has for inputs, and how much of it a task takes.

use std::collections::BTreeSet;

use runyard_types::{ByteSize, Digest};

/// An input that is large enough to matter for placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LargeInput {
    /// Equal for inputs with the same files.
    pub id: Digest,
    pub size: ByteSize,
    /// Whether the task may share it through an overlay mount.
    pub allows_overlay: bool,
}

/// A node's disk space for the inputs of further workers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InputSpace {
    /// Includes what the node can evict from its cache.
    pub free: ByteSize,
    /// The most that can be free once all of its workers have ended, if that is known.
    pub capacity: Option<ByteSize>,
    /// Whether host processes share one copy of an input.
    pub processes_share: bool,
    pub containers_share: bool,
    /// Whether that sharing takes an overlay mount.
    pub needs_overlay: bool,
    /// The inputs of which the node has a shared copy in use, or is getting one.
    pub shared_inputs: BTreeSet<Digest>,
}

impl InputSpace {
    /// Records a worker whose inputs are on the disk, and so are not part of `free`.
    pub fn add_present(&mut self, inputs: &[LargeInput], is_container: bool) {
        for input in inputs {
            if self.shares(input, is_container) {
                self.shared_inputs.insert(input.id);
            }
        }
    }

    /// Takes the space for a worker whose inputs are still to come.
    pub fn allocate(&mut self, inputs: &[LargeInput], is_container: bool) {
        self.free = self.free.saturating_sub(ByteSize(self.needed_bytes(inputs, is_container)));
        self.add_present(inputs, is_container);
    }

    /// Returns `None` if a worker's inputs fit, and otherwise how many of their bytes would.
    pub fn shortage(&self, inputs: &[LargeInput], is_container: bool) -> Option<u64> {
        let lacking_bytes = self.needed_bytes(inputs, is_container).saturating_sub(self.free.get());
        (lacking_bytes > 0).then(|| total_size(inputs).get() - lacking_bytes)
    }

    /// Returns the capacity if a worker's inputs exceed it, so that waiting cannot help.
    pub(crate) fn exceeded_capacity(
        &self,
        inputs: &[LargeInput],
        is_container: bool,
    ) -> Option<u64> {
        let capacity = self.capacity?.get();
        (self.needed_bytes(inputs, is_container) > capacity).then_some(capacity)
    }

    fn needed_bytes(&self, inputs: &[LargeInput], is_container: bool) -> u64 {
        let needing_space = inputs.iter().enumerate().filter(|(index, input)| {
            let is_present =
                self.shared_inputs.contains(&input.id) || inputs[..*index].contains(input);
            !(is_present && self.shares(input, is_container))
        });
        needing_space.fold(0, |sum, (_, input)| sum.saturating_add(input.size.get()))
    }

    fn shares(&self, input: &LargeInput, is_container: bool) -> bool {
        let node_shares = if is_container { self.containers_share } else { self.processes_share };
        node_shares && (input.allows_overlay || !self.needs_overlay)
    }
}

pub(crate) fn total_size(inputs: &[LargeInput]) -> ByteSize {
    ByteSize(inputs.iter().fold(0, |sum, input| sum.saturating_add(input.size.get())))
}
