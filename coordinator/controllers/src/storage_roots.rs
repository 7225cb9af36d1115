//! The roots of the blob store: everything that collection must keep.
//!
//! They come from the state, the archive, the kept backups and the stage cache. Data leaves them
//! only through a committed command, such as `ExpireData` or `DeleteRun`. Uploads that no command
//! names yet are not roots; the collector's grace period covers them.

mod backups;
mod root;
mod sources;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_replication::ReplicatedState;
use runyard_state::entity::RetainedData;
use runyard_state::{Command, ExpireData, State};
use runyard_types::ProjectName;
use tonic::Status;

pub use root::{RootKeeper, StorageRoot};
pub use sources::{RootSources, RootsError};

use runyard_requests::grpc_status::proposal_status;

/// Visits the roots of one project. Blocks, and fails if a root may have been left out.
pub fn visit_roots(
    state: &State,
    store: &BlobStore,
    project: &ProjectName,
    mut visit: impl FnMut(StorageRoot<'_>),
) -> Result<(), RootsError> {
    RootSources::load(state, store)?.visit_roots(project, &mut visit)
}

/// Expires the project's data that is past its retention, which removes it from the roots.
pub(crate) async fn expire(
    replicated: &ReplicatedState,
    project: &ProjectName,
) -> Result<(), Status> {
    let state = Arc::clone(&replicated.local_view().state);
    let has_period = |data| state.retention.period(project, data).duration().is_some();
    if RetainedData::ALL.into_iter().any(has_period) || !state.captures.is_empty() {
        let command = Command::ExpireData(ExpireData { project: project.clone() });
        replicated.propose(command).await.map_err(proposal_status)?;
    }
    Ok(())
}
