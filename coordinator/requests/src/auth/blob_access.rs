//! Decides whether a user or an agent may read or write a project's blobs.

use runyard_blobs::{BlobAccess, BlobStore};
use runyard_leader::soft_state::LeaderSoftState;
use runyard_leader::upgrade::is_downloading_binary;
use runyard_proto::PROGRAMS_PROJECT;
use runyard_replication::ReplicatedState;
use runyard_support::wall_ms;
use runyard_transport::{ClientIdentity, ConnectInfo};
use runyard_types::ProjectName;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use super::authentication::{authenticate_metadata, certificate_expired_error};
use crate::admission::storage_quota::check_storage_quota;

/// Checks that the caller may access a project's blobs. A node must have work in the project, or
/// read for a task that waits for it. A user's role has already been checked by the auth middleware.
pub fn check_blob_access(
    replicated: &ReplicatedState,
    soft_state: &LeaderSoftState,
    store: &BlobStore,
    metadata: &MetadataMap,
    extensions: &Extensions,
    project: &ProjectName,
    access: BlobAccess,
) -> Result<(), Status> {
    let view = replicated.local_view();
    let info = extensions.get::<ConnectInfo>();
    if let Some(info @ ConnectInfo { identity: ClientIdentity::Agent { node, fingerprint }, .. }) =
        info
    {
        if info.is_certificate_expired(wall_ms()) {
            return Err(certificate_expired_error(node));
        }
        let enrolled =
            view.state.nodes.get(node).filter(|enrolled| enrolled.fingerprint == *fingerprint);
        let Some(enrolled) = enrolled else {
            return Err(Status::permission_denied("this node is not a member of the cluster"));
        };

        // The leader grants a node the projects whose work it runs or has run.
        let has_work = enrolled.workers.iter().any(|key| key.attempt.task.project == *project)
            || soft_state.is_project_granted(node, project);
        let is_fetching_upgrade = project.as_str() == PROGRAMS_PROJECT
            && access == BlobAccess::Read
            && is_downloading_binary(&view.state, node);
        let is_prefetching =
            || access == BlobAccess::Read && soft_state.is_prefetching(node, project);
        if has_work || is_fetching_upgrade || is_prefetching() {
            return Ok(());
        }
        return Err(Status::permission_denied(format!(
            "node {node} has no work in project {project}"
        )));
    }

    authenticate_metadata(&view.state, metadata)?;
    // The quota applies only to users: running work may always store its logs and results.
    if access == BlobAccess::Write {
        // A user should not wait for a read-only store, whereas an agent retries to keep its results.
        let writable = store.raw_files().check_writable();
        writable.map_err(|error| Status::failed_precondition(error.to_string()))?;
        check_storage_quota(replicated, store, project)
    } else {
        Ok(())
    }
}
