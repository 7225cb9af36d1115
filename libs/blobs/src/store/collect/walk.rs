//! Lists the chunks below a root.

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use runyard_types::{Digest, ProjectName};

use crate::segment::SegmentManifest;
use crate::store::project::ProjectStore;
use crate::store::{BlobStore, StoreError};
use crate::tree::{
    ContentRef, DirEntry, DirEntryKind, TreeNode, decode_chunk_list, decode_large_dir, decode_node,
};

/// After this many nodes, a walk no longer remembers short chunk lists, of which there is one per
/// small file. It reads them again if another directory has the same file.
const REMEMBERED_NODES_MAX: usize = 400_000;
/// A list with fewer entries is short.
const LONG_LIST_ENTRIES: usize = 256;

/// How a root refers to other chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RootShape {
    /// The root node of a tree.
    Tree,
    /// A single chunk.
    Blob,
    /// A list of segments, which may link to an older list.
    Manifest,
}

/// Why a walk could not tell which chunks are below a root.
#[derive(Debug, thiserror::Error)]
pub enum WalkError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "cannot decode chunk {chunk}: {reason}; if a newer version of runyard wrote it, upgrade"
    )]
    Format { chunk: Digest, reason: String },
}

/// How a chunk is interpreted. The same bytes can be both a file's content and a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum ChunkRole {
    Data,
    Directory,
    /// A chunk list with this many levels of lists, itself included.
    List(u8),
    Manifest,
}

impl ChunkRole {
    fn for_content(list_levels: u8) -> Self {
        if list_levels == 0 { Self::Data } else { Self::List(list_levels) }
    }
}

type ChunkReference = (Digest, ChunkRole);
type ChunkVisitor<'a> = &'a mut dyn FnMut(&Digest) -> Result<(), StoreError>;

/// Walks roots of one project. Reads nodes, chunk lists and manifests, but no file data.
///
/// A subtree that was read without any error is skipped when a later root shares it.
#[derive(Debug)]
pub struct ChunkWalk {
    project: Option<Arc<ProjectStore>>,
    visited: HashSet<ChunkReference>,
    unreadable: Vec<Digest>,
}

impl ChunkWalk {
    pub fn new(store: &BlobStore, project: &ProjectName) -> Self {
        Self {
            project: store.existing_project(project),
            visited: HashSet::new(),
            unreadable: Vec::new(),
        }
    }

    /// Calls `on_chunk` with each chunk below `root`, itself included, whether it is stored or
    /// not. A chunk may be reported more than once. Blocks.
    ///
    /// A missing or corrupt node is added to [`Self::unreadable_nodes`], and the walk continues.
    ///
    /// # Errors
    /// Fails if a node is temporarily unreadable or has an unknown format, or if `on_chunk` fails.
    pub fn visit(
        &mut self,
        root: Digest,
        shape: RootShape,
        mut on_chunk: impl FnMut(&Digest) -> Result<(), StoreError>,
    ) -> Result<(), WalkError> {
        let role = match shape {
            RootShape::Tree => ChunkRole::Directory,
            RootShape::Blob => ChunkRole::Data,
            RootShape::Manifest => ChunkRole::Manifest,
        };

        let mut entered = Vec::new();
        let unreadable_before = self.unreadable.len();
        let result = self.descend((root, role), &mut entered, &mut on_chunk);
        if result.is_err() || self.unreadable.len() > unreadable_before {
            // Another root that shares these nodes must be found incomplete too.
            entered.iter().for_each(|node| _ = self.visited.remove(node));
        }
        result
    }

    /// Returns the missing or corrupt nodes that all visits so far have met.
    pub fn unreadable_nodes(&self) -> &[Digest] {
        &self.unreadable
    }

    fn descend(
        &mut self,
        root: ChunkReference,
        entered: &mut Vec<ChunkReference>,
        on_chunk: ChunkVisitor<'_>,
    ) -> Result<(), WalkError> {
        let mut pending = vec![root];
        while let Some((id, role)) = pending.pop() {
            if role == ChunkRole::Data {
                on_chunk(&id)?;
            } else if !self.visited.contains(&(id, role)) {
                let references = match self.read(id, on_chunk)? {
                    Some(bytes) => self.references(id, role, bytes, on_chunk)?,
                    None => Vec::new(),
                };
                let is_short_list =
                    role == ChunkRole::List(1) && references.len() < LONG_LIST_ENTRIES;
                if !is_short_list || self.visited.len() < REMEMBERED_NODES_MAX {
                    self.visited.insert((id, role));
                    entered.push((id, role));
                }
                pending.extend(references);
            }
        }
        Ok(())
    }

    fn references(
        &mut self,
        id: Digest,
        role: ChunkRole,
        bytes: Bytes,
        on_chunk: ChunkVisitor<'_>,
    ) -> Result<Vec<ChunkReference>, WalkError> {
        Ok(match role {
            ChunkRole::Data => Vec::new(),
            ChunkRole::Directory => {
                let entries = match decode_node(bytes).map_err(undecodable(id))? {
                    TreeNode::Entries(entries) => entries,
                    TreeNode::Indirect(content) => self.read_large_directory(&content, on_chunk)?,
                };
                entries.iter().filter_map(reference_of).collect()
            }
            ChunkRole::List(list_levels) => {
                let parts = decode_chunk_list(&bytes).map_err(undecodable(id))?;
                parts
                    .iter()
                    .map(|part| (part.id, ChunkRole::for_content(list_levels - 1)))
                    .collect()
            }
            ChunkRole::Manifest => {
                let manifest = SegmentManifest::decode(&bytes).map_err(undecodable(id))?;
                let older = manifest.before.map(|before| (before, ChunkRole::Manifest));
                let segments =
                    manifest.segments.iter().map(|segment| (segment.digest, ChunkRole::Data));
                older.into_iter().chain(segments).collect()
            }
        })
    }

    /// Reads a directory that spans several chunks. Returns no entries if a part is unreadable.
    fn read_large_directory(
        &mut self,
        content: &ContentRef,
        on_chunk: ChunkVisitor<'_>,
    ) -> Result<Vec<DirEntry>, WalkError> {
        let mut pending = vec![(content.id, content.list_levels)];
        let mut node = Vec::new();
        while let Some((id, list_levels)) = pending.pop() {
            let Some(bytes) = self.read(id, on_chunk)? else { return Ok(Vec::new()) };
            if list_levels > 0 {
                let parts = decode_chunk_list(&bytes).map_err(undecodable(id))?;
                pending.extend(parts.iter().rev().map(|part| (part.id, list_levels - 1)));
            } else if (node.len() + bytes.len()) as u64 <= content.size {
                node.extend_from_slice(&bytes);
            } else {
                return Err(undecodable(content.id)("a directory is larger than its stated size"));
            }
        }
        decode_large_dir(node.into()).map_err(undecodable(content.id))
    }

    /// Reads and reports a chunk that refers to others. Returns `None` if it is missing or corrupt.
    fn read(&mut self, id: Digest, on_chunk: ChunkVisitor<'_>) -> Result<Option<Bytes>, WalkError> {
        let bytes = match self.project.as_ref().map(|project| project.read(&id)) {
            Some(Ok(bytes)) => Some(bytes),
            None | Some(Err(StoreError::NotFound(_) | StoreError::Corrupt(_))) => None,
            Some(Err(error)) => return Err(error.into()),
        };

        if bytes.is_none() {
            self.unreadable.push(id);
        }
        on_chunk(&id)?;
        Ok(bytes)
    }
}

fn reference_of(entry: &DirEntry) -> Option<ChunkReference> {
    match &entry.kind {
        DirEntryKind::Dir(node) => Some((*node, ChunkRole::Directory)),
        // No chunk is stored for an empty file.
        DirEntryKind::File { content, .. } => (content.size > 0 || content.list_levels > 0)
            .then(|| (content.id, ChunkRole::for_content(content.list_levels))),
        DirEntryKind::Link(_) => None,
    }
}

fn undecodable<E: ToString>(chunk: Digest) -> impl FnOnce(E) -> WalkError {
    move |reason| WalkError::Format { chunk, reason: reason.to_string() }
}
