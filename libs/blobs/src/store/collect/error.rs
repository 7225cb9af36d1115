//! The reasons why a collection stops.

use runyard_types::Digest;

use super::WalkError;
use crate::store::StoreError;

/// Why a collection stopped. Nothing that it had not yet evicted is deleted.
#[derive(Debug, thiserror::Error)]
pub enum CollectError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Walk(#[from] WalkError),
    /// A node of a required root is lost, so the chunks below it cannot be told from garbage.
    #[error(
        "chunk {0} lists other chunks but is missing or corrupt; `runyard storage check` shows what \
         is affected: restore the pack, upload the data again, or remove what refers to it"
    )]
    Incomplete(Digest),
    #[error("collection is paused while `runyard cluster move-blobs` runs; try again afterwards")]
    Paused,
    #[error("the collection was interrupted, for example by a change of leader; try again")]
    Interrupted,
}
