//! A leader without a store, for tests.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::tree::{Overlay, TreeError};
use runyard_types::{Digest, ProjectName};

use crate::context::LeaderContext;
use crate::soft_state::LeaderSoftState;

/// Its function answers whether the store has a tree.
pub(super) struct FakeLeader(
    pub(super) LeaderSoftState,
    pub(super) fn() -> Result<bool, StoreError>,
);

impl LeaderContext for FakeLeader {
    fn soft_state(&self) -> &LeaderSoftState {
        &self.0
    }

    fn has_tree(&self, _: &ProjectName, _: Digest) -> Result<bool, StoreError> {
        self.1()
    }

    /// Always reports a path conflict.
    fn merge_trees(&self, _: &ProjectName, _: &[Digest]) -> Result<Digest, Arc<StoreError>> {
        let clash = TreeError::Clash { path: "rows".into(), first: 0, second: 1 };
        Err(Arc::new(clash.into()))
    }

    fn overlay_trees(
        &self,
        _: &ProjectName,
        _: &[(String, Digest)],
    ) -> Result<Overlay<Digest>, Arc<StoreError>> {
        Err(Arc::new(StoreError::Pending))
    }
}
