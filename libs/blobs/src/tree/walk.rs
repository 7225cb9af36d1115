//! A sans-I/O reader of a tree's directories. In each round the walk lists the chunks that it needs,
//! and the caller supplies them from a store or a connection.

use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use runyard_types::Digest;

use super::content::decode_chunk_list;
use super::node::{TreeNode, decode_large_dir, decode_node};
use super::{ContentRef, DirEntryKind, RelPath, TreeError, TreeLink};
use crate::chunk::ChunkRef;

/// Limits on a tree's expanded size, so that a small malicious tree cannot expand without bound.
#[derive(Debug, Clone, Copy)]
pub struct TreeLimits {
    /// Maximum total number of files and directories, and of chunks if they are held in memory.
    pub entries: u64,
    /// Maximum total size of all files in bytes.
    pub bytes: u64,
    /// Maximum total length of all paths and link targets in bytes. A small node that is referenced
    /// often can produce many paths.
    pub path_bytes: u64,
    /// Maximum directory nesting depth.
    pub depth: usize,
}

/// Maximum encoded size of a directory, which is read into memory whole.
pub(crate) const DIR_BYTES_MAX: u64 = 256 << 20;

impl Default for TreeLimits {
    fn default() -> Self {
        Self { entries: 20_000_000, bytes: 64 << 40, path_bytes: 256 << 20, depth: 128 }
    }
}

impl TreeLimits {
    /// Returns how many files, directories and chunks a stored tree with `bytes` of data may have.
    /// The chunker never makes chunks small enough to reach it.
    pub fn entries_with_chunks(&self, bytes: u64) -> u64 {
        self.entries.saturating_add(bytes / (32 << 10))
    }
}

/// A tree as its directories describe it. Its size in memory does not depend on its files' sizes.
pub type TreeListing = Tree<ContentRef>;
/// A file of a [`TreeListing`]. Files with equal content have equal `chunks`.
pub type FileEntry = TreeFile<ContentRef>;

/// A file in a tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TreeFile<C = Vec<ChunkRef>> {
    pub path: RelPath,
    pub executable: bool,
    /// Size in bytes.
    pub size: u64,
    /// The file's chunks, in order, or a reference to them.
    pub chunks: C,
}

/// The complete structure of a tree, without file contents.
#[derive(Debug, Clone)]
pub struct Tree<C = Vec<ChunkRef>> {
    pub root: Digest,
    /// All directories except the root, parents before children.
    pub dirs: Vec<RelPath>,
    /// All files, sorted by path.
    pub files: Vec<TreeFile<C>>,
    /// All symbolic links, sorted by path.
    pub links: Vec<TreeLink>,
    /// The digests of the directory nodes. [`Tree::walk`] adds those of the chunk lists.
    pub nodes: BTreeSet<Digest>,
}

impl<C> Tree<C> {
    /// Returns the total size of all files in bytes.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }

    /// Iterates over the paths of all directories, files and links.
    pub(crate) fn entry_paths(&self) -> impl Iterator<Item = &str> {
        let files = self.files.iter().map(|file| &file.path);
        let links = self.links.iter().map(|link| &link.path);
        self.dirs.iter().chain(files).chain(links).map(RelPath::as_str)
    }

    /// Returns the file at `path`, if any.
    pub fn file(&self, path: &RelPath) -> Option<&TreeFile<C>> {
        self.files.binary_search_by(|file| file.path.cmp(path)).ok().map(|index| &self.files[index])
    }

    /// Iterates over the files at or below `path`. The empty path matches all files.
    pub fn files_below<'a>(&'a self, path: &'a RelPath) -> impl Iterator<Item = &'a TreeFile<C>> {
        self.files.iter().filter(move |file| {
            path.is_empty()
                || file.path == *path
                || file
                    .path
                    .as_str()
                    .strip_prefix(path.as_str())
                    .is_some_and(|rest| rest.starts_with('/'))
        })
    }

    /// Replaces the files with another form of them.
    pub fn with_files<D>(self, files: Vec<TreeFile<D>>) -> Tree<D> {
        Tree { root: self.root, dirs: self.dirs, files, links: self.links, nodes: self.nodes }
    }
}

impl Tree {
    /// Returns the set of all the tree's chunks: nodes, lists and file data.
    pub fn all_chunks(&self) -> BTreeSet<Digest> {
        let files = self.files.iter().flat_map(|file| file.chunks.iter().map(|chunk| chunk.id));
        self.nodes.iter().copied().chain(files).collect()
    }
}

/// The place of an indirect directory, which is too large for a single chunk.
#[derive(Debug)]
struct DirPosition {
    path: RelPath,
    depth: usize,
}

#[derive(Debug)]
enum PendingFetch {
    Dir {
        path: RelPath,
        depth: usize,
        node: Digest,
    },
    /// Unread chunk lists of an indirect directory. `parts` are `list_levels` levels above the data.
    Lists {
        owner: DirPosition,
        content: ContentRef,
        parts: Vec<ChunkRef>,
        list_levels: u8,
    },
    /// The chunks of an indirect directory.
    IndirectDir {
        path: RelPath,
        depth: usize,
        content: ContentRef,
        parts: Vec<ChunkRef>,
    },
}

/// The state of an incremental tree read.
#[derive(Debug)]
pub struct TreeWalk {
    limits: TreeLimits,
    tree: TreeListing,
    pending: Vec<PendingFetch>,
    entries: u64,
    bytes: u64,
    path_bytes: u64,
}

impl TreeWalk {
    /// Starts a walk at `root`.
    pub fn new(root: Digest, limits: TreeLimits) -> Self {
        let tree = Tree {
            root,
            dirs: Vec::new(),
            files: Vec::new(),
            links: Vec::new(),
            nodes: BTreeSet::new(),
        };
        let pending = vec![PendingFetch::Dir { path: RelPath::default(), depth: 0, node: root }];
        Self { limits, tree, pending, entries: 0, bytes: 0, path_bytes: 0 }
    }

    /// Returns the distinct chunks needed for the next round. Empty when the walk is complete.
    pub fn needed_chunks(&self) -> Vec<Digest> {
        let mut ids = BTreeSet::new();
        for fetch in &self.pending {
            match fetch {
                PendingFetch::Dir { node, .. } => {
                    ids.insert(*node);
                }
                PendingFetch::Lists { parts, .. } | PendingFetch::IndirectDir { parts, .. } => {
                    ids.extend(parts.iter().map(|part| part.id));
                }
            }
        }
        ids.into_iter().collect()
    }

    /// Supplies the chunks that [`Self::needed_chunks`] returned. The caller must have verified them.
    pub fn supply_chunks(&mut self, chunks: &HashMap<Digest, Bytes>) -> Result<(), TreeError> {
        self.tree.nodes.extend(chunks.keys());
        for fetch in std::mem::take(&mut self.pending) {
            match fetch {
                PendingFetch::Dir { path, depth, node } => {
                    let bytes = supplied_chunk(chunks, node)?;
                    match decode_node(bytes).map_err(malformed(node))? {
                        TreeNode::Entries(entries) => self.add_entries(&path, depth, entries)?,
                        TreeNode::Indirect(content) => {
                            self.request_content(DirPosition { path, depth }, content)?;
                        }
                    }
                }
                PendingFetch::Lists { owner, content, parts, list_levels } => {
                    let parts = self.expand_chunk_lists(chunks, &parts)?;
                    self.resolve(owner, content, parts, list_levels - 1)?;
                }
                PendingFetch::IndirectDir { path, depth, content, parts } => {
                    let mut bytes = Vec::new();
                    for part in &parts {
                        let chunk = supplied_chunk(chunks, part.id)?;
                        if chunk.len() != part.len as usize {
                            return Err(malformed(part.id)("length does not match the chunk list"));
                        }
                        bytes.extend_from_slice(&chunk);
                    }
                    let entries = decode_large_dir(bytes.into()).map_err(malformed(content.id))?;
                    self.add_entries(&path, depth, entries)?;
                }
            }
        }

        if self.pending.is_empty() {
            self.tree.files.sort_by(|a, b| a.path.cmp(&b.path));
            self.tree.links.sort_by(|a, b| a.path.cmp(&b.path));
            self.tree.dirs.sort();
            self.tree.check_links()?;
        }
        Ok(())
    }

    /// Returns the tree. Call only once no more chunks are needed.
    pub fn finish(self) -> TreeListing {
        debug_assert!(self.pending.is_empty(), "the walk is not finished");
        self.tree
    }

    fn add_entries(
        &mut self,
        path: &RelPath,
        depth: usize,
        entries: Vec<super::DirEntry>,
    ) -> Result<(), TreeError> {
        if depth > self.limits.depth {
            let limit = self.limits.depth as u64;
            return Err(TreeError::TooLarge { unit: "nested directories", limit });
        }
        self.count_entries(entries.len() as u64)?;

        for entry in entries {
            let path = path.join(&entry.name)?;
            self.path_bytes = self.path_bytes.saturating_add(path.as_str().len() as u64);
            if let DirEntryKind::Link(target) = &entry.kind {
                self.path_bytes = self.path_bytes.saturating_add(target.as_str().len() as u64);
            }
            if self.path_bytes > self.limits.path_bytes {
                let limit = self.limits.path_bytes;
                return Err(TreeError::TooLarge { unit: "bytes of total path length", limit });
            }

            match entry.kind {
                DirEntryKind::Dir(node) => {
                    self.tree.dirs.push(path.clone());
                    self.pending.push(PendingFetch::Dir { path, depth: depth + 1, node });
                }
                DirEntryKind::Link(target) => self.tree.links.push(TreeLink { path, target }),
                DirEntryKind::File { executable, content } => {
                    self.bytes = self.bytes.saturating_add(content.size);
                    if self.bytes > self.limits.bytes {
                        let limit = self.limits.bytes;
                        return Err(TreeError::TooLarge { unit: "bytes", limit });
                    }
                    let size = content.size;
                    self.tree.files.push(TreeFile { path, executable, size, chunks: content });
                }
            }
        }
        Ok(())
    }

    fn request_content(
        &mut self,
        owner: DirPosition,
        content: ContentRef,
    ) -> Result<(), TreeError> {
        let invalid = malformed(content.id);
        if content.size > DIR_BYTES_MAX {
            return Err(TreeError::TooLarge {
                unit: "bytes per directory node",
                limit: DIR_BYTES_MAX,
            });
        }

        let top_parts = match (content.list_levels, u32::try_from(content.size)) {
            (0, Ok(0)) => Vec::new(),
            (0, Ok(len)) => vec![ChunkRef { id: content.id, len }],
            (0, Err(_)) => return Err(invalid("size is too large for a single chunk")),
            // A list chunk's length is neither known here nor needed.
            (_, _) => vec![ChunkRef { id: content.id, len: 0 }],
        };
        self.resolve(owner, content, top_parts, content.list_levels)
    }

    fn resolve(
        &mut self,
        owner: DirPosition,
        content: ContentRef,
        parts: Vec<ChunkRef>,
        list_levels: u8,
    ) -> Result<(), TreeError> {
        if list_levels > 0 {
            self.pending.push(PendingFetch::Lists { owner, content, parts, list_levels });
            return Ok(());
        }

        let size: u64 = parts.iter().map(|part| u64::from(part.len)).sum();
        if size != content.size {
            return Err(malformed(content.id)("chunk lengths do not add up to the size"));
        }

        let DirPosition { path, depth } = owner;
        self.pending.push(PendingFetch::IndirectDir { path, depth, content, parts });
        Ok(())
    }

    fn expand_chunk_lists(
        &mut self,
        chunks: &HashMap<Digest, Bytes>,
        lists: &[ChunkRef],
    ) -> Result<Vec<ChunkRef>, TreeError> {
        let mut parts = Vec::new();
        for list in lists {
            let inner =
                decode_chunk_list(&supplied_chunk(chunks, list.id)?).map_err(malformed(list.id))?;
            self.count_entries(inner.len() as u64)?;
            parts.extend(inner);
        }
        Ok(parts)
    }

    fn count_entries(&mut self, count: u64) -> Result<(), TreeError> {
        self.entries = self.entries.saturating_add(count);
        if self.entries > self.limits.entries {
            let limit = self.limits.entries;
            return Err(TreeError::TooLarge { unit: "files, directories and chunks", limit });
        }
        Ok(())
    }
}

pub(super) fn malformed(node: Digest) -> impl Fn(&'static str) -> TreeError {
    move |reason| TreeError::Malformed { node, reason }
}

pub(super) fn supplied_chunk(
    chunks: &HashMap<Digest, Bytes>,
    id: Digest,
) -> Result<Bytes, TreeError> {
    chunks.get(&id).cloned().ok_or_else(|| malformed(id)("chunk was not supplied"))
}
