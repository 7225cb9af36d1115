//! What the leader's decisions need besides the replicated state.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::tree::Overlay;
use runyard_types::{Digest, ProjectName};

use crate::soft_state::LeaderSoftState;

/// The inputs to the leader's decisions other than the replicated state.
pub trait LeaderContext {
    /// Returns the soft state that agents have reported.
    fn soft_state(&self) -> &LeaderSoftState;

    /// Returns whether the project's store has the complete tree at `root`.
    ///
    /// # Errors
    /// Fails if the store cannot determine that; see [`StoreError::is_transient`].
    fn has_tree(&self, project: &ProjectName, root: Digest) -> Result<bool, StoreError>;

    /// Merges several trees into one, stores it and returns its root.
    ///
    /// # Errors
    /// Fails if two trees conflict on a path, or if the store is unavailable.
    fn merge_trees(
        &self,
        project: &ProjectName,
        roots: &[Digest],
    ) -> Result<Digest, Arc<StoreError>>;

    /// Merges and stores named trees, of which the earliest wins each path.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    fn overlay_trees(
        &self,
        project: &ProjectName,
        roots: &[(String, Digest)],
    ) -> Result<Overlay<Digest>, Arc<StoreError>>;
}
