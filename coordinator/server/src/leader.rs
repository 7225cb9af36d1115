//! What a leader decides: the commands that follow from the state, from what agents have told, and from the time.
//!
//! Nothing here waits, or reads a clock of its own. The reconcilers and sessions carry it out, and `tests/simulation` plays
//! it as it is.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_types::{Digest, ProjectName};

pub use crate::archive::Written;
pub use crate::backup::SealingKey;
pub use crate::live::{Abilities, Live};
pub use crate::peers::{allows_two, relieved};
pub use crate::reconcile::{
    Kept, Leaving, Outlook, Pass, ReadText, deploy, forget, leaving, monitor, outlook, place,
    promotion, untold, variables,
};
pub use crate::services::{Nonce, open_secret, set_secret};
pub use crate::session::{
    Pushed, TakenIn, admit, closable, hello, missing, note_orphans, note_revisions, orphans_news,
    releases, sealed, secrets_for, take_in,
};
pub use crate::truth::View;

/// What its decisions go by, beside the state.
pub trait Leader {
    /// What agents have told.
    fn live(&self) -> &Live;

    /// Whether the project has the whole tree at `root`.
    ///
    /// # Errors
    /// The store can't say; see [`StoreError::is_passing`].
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
