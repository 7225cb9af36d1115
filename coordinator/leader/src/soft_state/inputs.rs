//! The sizes of inputs, and the disk space that agents report for them.

use runyard_proto::agent::InputSpace;
use runyard_types::{Digest, NodeName, ProjectName};

use super::LeaderSoftState;
use crate::input_sizes::InputFiles;

impl LeaderSoftState {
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
