//! Garbage collection: deletes the chunks that no root reaches, and compacts packs.
//!
//! The leader drives a [`Collection`] of one project through these steps:
//!
//! 1. [Begin](crate::BlobStore::begin_collection). Chunks that are used from now on, or since the
//!    oldest open [guard](crate::BlobStore::guard_against_collection) was taken, are protected.
//! 2. Read the replicated state, and [mark](Collection::mark) its roots.
//! 3. [Plan](Collection::plan) which packs to remove.
//! 4. For each batch, [copy](Collection::copy_next_batch) the needed chunks to new packs, and
//!    [evict](Collection::evict) the old packs from the index.
//! 5. *Condemn* the evicted packs: commit their names to the replicated state. Only then
//!    [delete](crate::BlobStore::delete_condemned) the files.
//!
//! Invariant: a chunk that a root in the replicated state reaches is in a pack that is not
//! condemned. `docs/design/collection.md` gives the argument.

mod attempt_uploads;
mod audit;
mod chunk_set;
mod collection;
mod compaction;
mod error;
#[cfg(test)]
mod fixture;
mod guards;
mod inventory;
#[cfg(test)]
mod model;
mod plan;
mod safeguard;
#[cfg(test)]
mod tests;
mod vanished;
mod walk;

pub(super) use attempt_uploads::AttemptUploads;
pub use attempt_uploads::UploadOwner;
pub use audit::{PackAudit, PackProblem};
pub use chunk_set::{ChunkMarks, ChunkSet, GroupedMarks, SpillingSet};
pub use collection::{CollectReport, Collection, CollectionMode, GracePeriod};
pub use error::CollectError;
pub(super) use guards::GuardSet;
pub use guards::{CollectionGuard, CollectionPause, CollectionPermit};
pub(super) use inventory::INDEX_BATCH_LEN;
pub use walk::{ChunkWalk, RootShape, WalkError};
