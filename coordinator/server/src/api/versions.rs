//! What datasets and models share: admitting an uploaded tree as a version, and paging versions.

use prost::Message;
use runyard_blobs::tree::read_file;
use runyard_blobs::{BlobStore, StoreError, Tree};
use runyard_remote::RemoteManifest;
use runyard_state::{Command, CommandReply, VersionContent};
use runyard_transport::RequestKey;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use crate::admission::storage_quota::check_storage_quota;
use crate::context::ServerContext;
use crate::grpc_status::{self, refused, status};
use crate::proposals::{already_applied, propose_idempotent};

/// How many bytes of versions one response holds: half of a message.
pub(super) const PAGE_BYTES: usize = 2 << 20;
/// Size limit of an in-place version's manifest, which is read into memory.
const MANIFEST_BYTES_MAX: u64 = 512 << 20;

/// A request to make an uploaded tree a version.
pub(crate) struct NewVersion<'a> {
    pub(crate) project: &'a ProjectName,
    pub(crate) root: &'a str,
    /// Where the data lies, if the tree holds only its manifest.
    pub(crate) in_place: Option<String>,
    pub(crate) check_only: bool,
    pub(crate) key: Option<RequestKey>,
}

impl NewVersion<'_> {
    /// Measures the tree and proposes the `command` for it. Returns the version's number and whether
    /// it existed, or `None` if the request only asks whether it would be accepted.
    pub(crate) async fn add(
        self,
        ctx: &ServerContext,
        command: impl FnOnce(VersionContent) -> Command + Send,
    ) -> Result<Option<(u64, bool)>, Status> {
        if self.check_only {
            let view = ctx.replicated.linearizable_view().await.map_err(status)?;
            check_storage_quota(&ctx.replicated, &ctx.store, self.project)?;
            let content = VersionContent { root: Digest::of(b"not uploaded"), bytes: 0, files: 0 };
            return view
                .state
                .dry_run(command(content))
                .map(|()| None)
                .map_err(|refusal| refused(&refusal));
        }

        let root = Digest::parse(self.root)
            .map_err(|error| Status::invalid_argument(format!("root: {error}")))?;
        // Keeps collection away from the tree until the state refers to it.
        let _guard = ctx.store.guard();
        let content = if already_applied(&ctx.replicated, self.key).await? {
            VersionContent { root, bytes: 0, files: 0 }
        } else {
            let store = ctx.store.clone();
            let project = self.project.clone();
            let in_place = self.in_place;
            blocking(move || measure(&store, &project, root, in_place.as_deref()))
                .await
                .map_err(grpc_status::task_failed("read the uploaded tree"))??
        };

        match propose_idempotent(&ctx.replicated, self.key, command(content)).await? {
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
        return Err(Status::failed_precondition(format!(
            "the tree {} is incomplete in the store; upload it again",
            root.short()
        )));
    }

    let tree = store.tree(project, root).map_err(tree_read_error)?;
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
    tree: &Tree,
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
    let bytes =
        read_file(&store.source(project), file, MANIFEST_BYTES_MAX).map_err(tree_read_error)?;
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

/// Takes versions, which come newest first with their numbers, until `count_max` of them or
/// `bytes_max` are reached. Returns at least one, oldest first, and the `before` of the next page,
/// or else 0.
pub(super) fn page<M: Message>(
    versions: impl Iterator<Item = (u64, M)>,
    count_max: usize,
    bytes_max: usize,
) -> (Vec<M>, u64) {
    let mut items = Vec::new();
    let mut size = 0;
    let mut next_before = 0;
    let mut oldest = 0;
    for (number, version) in versions {
        size += version.encoded_len();
        if !items.is_empty() && (items.len() >= count_max || size > bytes_max) {
            next_before = oldest;
            break;
        }
        oldest = number;
        items.push(version);
    }

    items.reverse();
    (items, next_before)
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::DatasetVersion;

    use super::*;

    #[test]
    fn pages_cover_every_version_once_and_fit_in_a_message() {
        let message = "x".repeat(1_000);
        let version =
            |version| DatasetVersion { version, message: message.clone(), ..Default::default() };
        let (mut before, mut seen) = (10_001, Vec::new());
        while before > 0 {
            let older = (1..before).rev().map(|number| (number, version(number)));
            let (found, next) = page(older, usize::MAX, PAGE_BYTES);
            assert!(found.iter().map(Message::encoded_len).sum::<usize>() <= PAGE_BYTES);
            seen.splice(0..0, found.iter().map(|item| item.version));
            before = next;
        }
        assert_eq!(seen, (1..=10_000).collect::<Vec<u64>>());
        let (found, next) = page([3, 2].into_iter().map(|number| (number, version(number))), 9, 0);
        assert_eq!((found.len(), next), (1, 3), "a version larger than the page is still returned");
    }
}
