//! Rejects writes to a project that has used up its storage quota.

use runyard_blobs::BlobStore;
use runyard_replication::ReplicatedState;
use runyard_types::{ByteSize, ProjectName};
use tonic::Status;

use crate::grpc_status::refusal_status;

/// Checks that users may store more data in `project`.
///
/// # Errors
/// `ResourceExhausted` if the quota is used up; the message says whom to ask.
pub fn check_storage_quota(
    replicated: &ReplicatedState,
    store: &BlobStore,
    project: &ProjectName,
) -> Result<(), Status> {
    let stored_size = ByteSize(store.stored_bytes(project));
    replicated
        .local_view()
        .state
        .check_storage_quota(project, stored_size)
        .map_err(|refusal| refusal_status(&refusal))
}
