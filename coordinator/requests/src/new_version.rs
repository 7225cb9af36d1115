//! Admits an uploaded tree as a version of a dataset or a model.

use std::sync::Arc;

use runyard_blobs::{BlobStore, StoreError, TreeListing};
use runyard_remote::RemoteManifest;
use runyard_replication::ReplicatedState;
use runyard_state::{Command, CommandReply, VersionContent};
use runyard_transport::RequestKey;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use crate::admission::storage_quota::check_storage_quota;
use crate::grpc_status::{self, proposal_status, refusal_status};
use crate::proposals::{already_applied, propose_idempotent};

/// A request to make an uploaded tree a version.
#[derive(Debug)]
pub struct NewVersion<'a> {
    pub project: &'a ProjectName,
    /// The digest of the uploaded tree.
    pub root: &'a str,
    /// The data's external location, if the tree holds only its manifest.
    pub in_place_location: Option<String>,
    /// Whether to check, before the upload, that the version would be accepted.
    pub check_only: bool,
    pub idempotency_key: Option<RequestKey>,
}

impl NewVersion<'_> {
    /// Measures the tree and proposes the `command` for it. Returns the version's number and whether
    /// it existed, or `None` if the request only asks whether it would be accepted.
    pub async fn add(
        self,
        replicated: &ReplicatedState,
        store: &Arc<BlobStore>,
        command: Box<dyn FnOnce(VersionContent) -> Command + Send + '_>,
    ) -> Result<Option<(u64, bool)>, Status> {
        // Even content that needs no upload is not safe in a store that another cluster collects.
        let writable = store.raw_files().check_writable();
        writable.map_err(|error| Status::failed_precondition(error.to_string()))?;

        if self.check_only {
            let view = replicated.linearizable_view().await.map_err(proposal_status)?;
            check_storage_quota(replicated, store, self.project)?;
            let content = VersionContent { root: Digest::of(b"not uploaded"), bytes: 0, files: 0 };
            return view
                .state
                .dry_run(command(content))
                .map(|()| None)
                .map_err(|refusal| refusal_status(&refusal));
        }

        let root = Digest::parse(self.root)
            .map_err(|error| Status::invalid_argument(format!("root: {error}")))?;
        // Protects the tree from garbage collection until the state refers to it.
        let _guard = store.guard_against_collection();
        let content = if already_applied(replicated, self.idempotency_key).await? {
            // A retry gets the cached reply, so the sizes are not used.
            VersionContent { root, bytes: 0, files: 0 }
        } else {
            let store = Arc::clone(store);
            let project = self.project.clone();
            let in_place = self.in_place_location;
            blocking(move || measure(&store, &project, root, in_place.as_deref()))
                .await
                .map_err(grpc_status::task_failed("read the uploaded tree"))??
        };

        match propose_idempotent(replicated, self.idempotency_key, command(content)).await? {
            CommandReply::Registered { version, existed } => Ok(Some((version, existed))),
            reply => Err(grpc_status::unexpected_reply("add the version", &reply)),
        }
    }
}

/// Checks that the store has the whole tree, and returns the size of its data.
fn measure(
    store: &BlobStore,
    project: &ProjectName,
    root: Digest,
    in_place: Option<&str>,
) -> Result<VersionContent, Status> {
    if !store.has_tree(project, root).map_err(tree_read_error)? {
        return Err(grpc_status::incomplete_upload(&format!("the tree {}", root.short())));
    }

    let tree = store.listing(project, root).map_err(tree_read_error)?;
    let (bytes, files) = match in_place {
        Some(location) => measure_manifest(store, project, &tree, location)?,
        None => (tree.bytes(), tree.files.len() as u64),
    };
    if files == 0 {
        return Err(Status::invalid_argument("there are no files to add; check the path"));
    }
    Ok(VersionContent { root, bytes, files })
}

fn measure_manifest(
    store: &BlobStore,
    project: &ProjectName,
    tree: &TreeListing,
    location: &str,
) -> Result<(u64, u64), Status> {
    let invalid = |reason: String| {
        Status::invalid_argument(format!(
            "invalid manifest of an in-place version: {reason}; make it with `runyard datasets add \
             --in-place`"
        ))
    };

    let file = match tree.files.as_slice() {
        [only_file] if only_file.path.as_str() == RemoteManifest::FILE_NAME => only_file,
        _ => return Err(invalid(format!("the tree must hold only {}", RemoteManifest::FILE_NAME))),
    };
    let bytes = file
        .read(&store.chunk_source(project), RemoteManifest::BYTES_MAX)
        .map_err(tree_read_error)?;
    let manifest =
        RemoteManifest::from_bytes(&bytes).map_err(|error| invalid(error.to_string()))?;

    // Users and lineage see the location, but agents read what the manifest names.
    if manifest.source.trim_end_matches('/') != location.trim_end_matches('/') {
        return Err(invalid(format!("it describes other data than {location:?}")));
    }
    Ok((manifest.total_bytes(), manifest.files.len() as u64))
}

fn tree_read_error(error: StoreError) -> Status {
    let text =
        format!("failed to read the uploaded tree: {}", runyard_support::error_chain(&error));
    if error.is_transient() {
        Status::unavailable(format!("{text}; try again in a moment"))
    } else {
        Status::invalid_argument(text)
    }
}
