//! Lists, reads and deletes artifacts.

use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use runyard_blobs::RelPath;
use runyard_blobs::tree::{
    ContentReader, DirEntry, DirEntryKind, TreeBrowser, TreeItem, encode_dir,
};
use runyard_transport::task::blocking;
use runyard_types::Digest;

use super::ProjectTracking;
use crate::commit::PointBuffer;
use crate::error::{TrackingError, escape_for_message};
use crate::limits;
use crate::snapshot::TrackingSnapshot;
use crate::storage::{ProjectBlobs, TreePath};

/// The number of chunks that a download requests at once.
const READ_AHEAD_CHUNKS: usize = 64;

/// Whose artifacts a path refers to. A path is relative and `/`-separated, and cannot leave its
/// owner. The empty path is the top directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ArtifactOwner {
    /// A run, by ID.
    Run(String),
    /// A logged model, by ID.
    Model(String),
    /// Any tree of the project, such as a model version's. It can only be read.
    Tree(Digest),
}

impl ArtifactOwner {
    /// Returns where `path` is in the project's tree, if the owner may be changed.
    pub(super) fn writable_path(
        &self,
        snapshot: &TrackingSnapshot,
        path: &RelPath,
    ) -> Result<TreePath, TrackingError> {
        match self {
            Self::Run(id) => _ = snapshot.active_run(id)?,
            Self::Model(id) => _ = snapshot.active_model(id)?,
            Self::Tree(_) => {
                let message = "a version's files cannot be changed; register a new version";
                return Err(TrackingError::Invalid(message.to_owned()));
            }
        }
        let (_, tree_path) = self.locate(snapshot, path)?;
        Ok(tree_path)
    }

    /// Returns the root of the tree that holds the owner's artifacts, and where `path` is in it.
    fn locate(
        &self,
        snapshot: &TrackingSnapshot,
        path: &RelPath,
    ) -> Result<(Option<Digest>, TreePath), TrackingError> {
        let (root, mut tree_path) = match self {
            Self::Run(id) => (snapshot.root(), snapshot.run_dir(id)?.join("artifacts")),
            Self::Model(id) => (snapshot.root(), snapshot.model_dir(id)?.join("artifacts")),
            Self::Tree(root) => (Some(*root), TreePath::default()),
        };
        tree_path.0.extend(path.components().map(str::to_owned));
        Ok((root, tree_path))
    }
}

/// A file or directory in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArtifactEntry {
    /// The last component of its path.
    pub name: String,
    /// The size of a file, or `None` for a directory.
    pub bytes: Option<u64>,
}

/// An artifact that is being read.
#[derive(Debug)]
pub struct ArtifactDownload {
    /// The size of the file.
    pub bytes: u64,
    blobs: ProjectBlobs,
    chunks: Vec<Digest>,
}

impl ArtifactDownload {
    /// Returns the file's verified content, a few MiB at a time.
    pub fn into_stream(self) -> impl Stream<Item = Result<Bytes, TrackingError>> + Send + 'static {
        let file = Arc::new(self);
        futures::stream::try_unfold(0, move |first_chunk: usize| {
            Arc::clone(&file).read_from(first_chunk)
        })
    }

    /// Reads some chunks, starting with chunk `first_chunk`. Also returns the chunk that follows them.
    async fn read_from(
        self: Arc<Self>,
        first_chunk: usize,
    ) -> Result<Option<(Bytes, usize)>, TrackingError> {
        let end = self.chunks.len().min(first_chunk + READ_AHEAD_CHUNKS);
        if first_chunk == end {
            return Ok(None);
        }

        let parts =
            blocking(move || self.blobs.read_adjacent_chunks(&self.chunks[first_chunk..end]))
                .await??;
        Ok(Some((parts.concat().into(), first_chunk + parts.len())))
    }
}

impl ProjectTracking {
    /// Lists a directory, sorted by name. As in MLflow, a missing directory or a file lists nothing.
    pub async fn list_artifacts(
        &self,
        owner: &ArtifactOwner,
        path: &str,
    ) -> Result<Vec<ArtifactEntry>, TrackingError> {
        self.read_entry(owner, path, |blobs, root, item| {
            let (Some(root), Some(TreeItem::Dir(node))) = (root, item) else {
                return Ok(Vec::new());
            };

            let mut browser = TreeBrowser::new(blobs, root);
            let mut listing = Vec::new();
            for entry in browser.entries(node)?.iter() {
                let bytes = match browser.resolve(entry)? {
                    Some(TreeItem::File(content)) => Some(content.size),
                    Some(TreeItem::Dir(_)) | None => None,
                };
                listing.push(ArtifactEntry { name: entry.name.clone(), bytes });
            }
            Ok(listing)
        })
        .await
    }

    /// Opens a file for reading.
    pub async fn open_artifact(
        &self,
        owner: &ArtifactOwner,
        path: &str,
    ) -> Result<ArtifactDownload, TrackingError> {
        let name = escape_for_message(path);
        self.read_entry(owner, path, move |blobs, _, item| match item {
            Some(TreeItem::File(content)) => {
                let chunks = ContentReader::new(content).into_chunk_ids(blobs)?;
                Ok(ArtifactDownload { bytes: content.size, blobs: blobs.clone(), chunks })
            }
            Some(_) => Err(TrackingError::Invalid(format!(
                "artifact '{name}' is a directory; list it, and download its files"
            ))),
            None => Err(TrackingError::NotFound(format!("artifact '{name}' does not exist"))),
        })
        .await
    }

    /// Returns the tree of an artifact directory, or `None` if `path` is missing or a file.
    ///
    /// Garbage collection may delete the tree. To store a reference to it, take a collection guard
    /// first and check the tree with `has_tree`, as for any upload.
    pub async fn artifact_root(
        &self,
        owner: &ArtifactOwner,
        path: &str,
    ) -> Result<Option<Digest>, TrackingError> {
        self.read_entry(owner, path, |_, _, item| match item {
            Some(TreeItem::Dir(node)) => Ok(Some(node)),
            _ => Ok(None),
        })
        .await
    }

    /// Stores a tree that holds only the file at `path`, and returns it, or `None` if that is no file.
    /// The caller must hold a collection guard until it has stored a reference to the tree.
    pub async fn single_file_root(
        &self,
        owner: &ArtifactOwner,
        path: &str,
    ) -> Result<Option<Digest>, TrackingError> {
        let name = limits::parse_artifact_path(path)?.components().last().map(str::to_owned);
        self.read_entry(owner, path, move |blobs, _, item| {
            let (Some(name), Some(TreeItem::File(content))) = (name.clone(), item) else {
                return Ok(None);
            };

            let entry = DirEntry { name, kind: DirEntryKind::File { executable: false, content } };
            let mut chunks = Vec::new();
            let root = encode_dir(&[entry], &mut chunks)?;
            blobs.put(chunks)?;
            Ok(Some(root))
        })
        .await
    }

    /// Deletes a file or directory, if it exists.
    pub async fn delete_artifact(
        &self,
        owner: &ArtifactOwner,
        path: &str,
    ) -> Result<(), TrackingError> {
        let owner = owner.clone();
        let path = limits::parse_artifact_path(path)?;
        self.commit_without_quota(move |draft| {
            draft.tree.remove(&[owner.writable_path(&draft.data, &path)?])
        })
        .await
    }

    /// Looks up `path`, and passes the root of its tree and its entry to `read` on a blocking thread.
    async fn read_entry<T: Send + 'static>(
        &self,
        owner: &ArtifactOwner,
        path: &str,
        read: impl Fn(&ProjectBlobs, Option<Digest>, Option<TreeItem>) -> Result<T, TrackingError>
        + Send
        + Sync
        + 'static,
    ) -> Result<T, TrackingError> {
        let owner = owner.clone();
        let path = limits::parse_artifact_path(path)?;

        let ignore_buffered_points = |_: &PointBuffer| ();
        // `cell` holds the project's snapshots, buffered points and waiting writes.
        self.cell
            .read(ignore_buffered_points, move |blobs, snapshot, _| {
                let (root, tree_path) = owner.locate(snapshot, &path)?;
                read(blobs, root, blobs.find(root, &tree_path)?)
            })
            .await
    }
}
