//! What the leader's decisions need besides the replicated state.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_types::{Digest, ProjectName};

use crate::soft_state::LeaderSoftState;

/// What its decisions go by, beside the state.
pub trait LeaderContext {
    /// What agents have told.
    fn live(&self) -> &LeaderSoftState;

    /// Whether the project has the whole tree at `root`.
    ///
    /// # Errors
    /// The store can't say; see [`StoreError::is_transient`].
    fn has_tree(&self, project: &ProjectName, root: Digest) -> Result<bool, StoreError>;

    /// The root of one tree with all that is in several, which it stores.
    ///
    /// # Errors
    /// Two of them want one path for themselves, or the store can't do it now.
    fn merge_trees(
        &self,
        project: &ProjectName,
        roots: &[Digest],
    ) -> Result<Digest, Arc<StoreError>>;
}
