//! Builds a tree's nodes from a list of files.

use std::collections::BTreeMap;

use runyard_types::Digest;

use super::{ContentRef, DirEntry, DirEntryKind, RelPath, TreeError, encode_dir};
use crate::chunk::{Chunk, ChunkRef};

/// A tree's root digest and the chunks of its nodes and chunk lists, without file data.
#[derive(Debug, Clone)]
pub struct BuiltTree {
    pub root: Digest,
    pub chunks: Vec<Chunk>,
}

/// Builds a tree from files and directories added in any order.
#[derive(Debug, Default)]
pub struct TreeBuilder {
    root: PendingDir,
    chunk_lists: Vec<Chunk>,
    link_targets: Vec<RelPath>,
}

#[derive(Debug, Default)]
struct PendingDir(BTreeMap<String, PendingDirEntry>);

#[derive(Debug)]
enum PendingDirEntry {
    File { executable: bool, content: ContentRef },
    Dir(PendingDir),
    Link(RelPath),
}

impl TreeBuilder {
    /// Creates a builder for an empty tree.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a file that consists of `chunks`, creating its parent directories.
    pub fn add_file(
        &mut self,
        path: &RelPath,
        executable: bool,
        chunks: &[ChunkRef],
    ) -> Result<(), TreeError> {
        let content = ContentRef::from_chunks(chunks, &mut self.chunk_lists)?;
        self.add_content(path, executable, content)
    }

    /// Like [`Self::add_file`], for content whose chunk lists are stored separately.
    pub fn add_content(
        &mut self,
        path: &RelPath,
        executable: bool,
        content: ContentRef,
    ) -> Result<(), TreeError> {
        let (dir, name) =
            path.parent_and_name().ok_or_else(|| TreeError::Duplicate(path.to_string()))?;
        let entries_by_name = &mut self.root.ensure_dir(&dir)?.0;
        match entries_by_name.insert(name.to_owned(), PendingDirEntry::File { executable, content })
        {
            None => Ok(()),
            Some(_) => Err(TreeError::Duplicate(path.to_string())),
        }
    }

    /// Adds a directory, which may remain empty.
    pub fn add_dir(&mut self, path: &RelPath) -> Result<(), TreeError> {
        self.root.ensure_dir(path).map(|_| ())
    }

    /// Adds a link to `target`, a path from the root, creating the link's parent directories. The
    /// same link may be added twice.
    pub fn add_link(&mut self, path: &RelPath, target: &RelPath) -> Result<(), TreeError> {
        let (dir, name) =
            path.parent_and_name().ok_or_else(|| TreeError::Duplicate(path.to_string()))?;
        let entries_by_name = &mut self.root.ensure_dir(&dir)?.0;
        self.link_targets.push(target.clone());
        match entries_by_name.insert(name.to_owned(), PendingDirEntry::Link(target.clone())) {
            None => Ok(()),
            Some(PendingDirEntry::Link(earlier)) if earlier == *target => Ok(()),
            Some(_) => Err(TreeError::Duplicate(path.to_string())),
        }
    }

    /// Encodes the tree's nodes. Fails if a link's target is not one of its files or directories.
    pub fn finish(mut self) -> Result<BuiltTree, TreeError> {
        if let Some(target) = self.link_targets.iter().find(|target| !self.root.contains(target)) {
            return Err(TreeError::DanglingLink(target.to_string()));
        }

        let mut chunks = std::mem::take(&mut self.chunk_lists);
        let root = self.root.encode(&mut chunks)?;
        Ok(BuiltTree { root, chunks })
    }
}

impl PendingDir {
    fn ensure_dir(&mut self, path: &RelPath) -> Result<&mut Self, TreeError> {
        path.components().try_fold(self, |dir, name| {
            let slot = dir
                .0
                .entry(name.to_owned())
                .or_insert_with(|| PendingDirEntry::Dir(Self::default()));
            match slot {
                PendingDirEntry::Dir(subdir) => Ok(subdir),
                PendingDirEntry::File { .. } | PendingDirEntry::Link(_) => {
                    Err(TreeError::Duplicate(path.to_string()))
                }
            }
        })
    }

    /// Returns whether `path` names a file or directory, without passing through a link.
    fn contains(&self, path: &RelPath) -> bool {
        let mut dir = self;
        let mut names = path.components();
        while let Some(name) = names.next() {
            match dir.0.get(name) {
                Some(PendingDirEntry::Dir(subdir)) => dir = subdir,
                Some(PendingDirEntry::File { .. }) => return names.next().is_none(),
                Some(PendingDirEntry::Link(_)) | None => return false,
            }
        }
        true
    }

    /// Encodes this directory recursively. The limit on path length bounds the recursion depth.
    fn encode(self, chunks: &mut Vec<Chunk>) -> Result<Digest, TreeError> {
        let mut entries = Vec::with_capacity(self.0.len());
        for (name, slot) in self.0 {
            let kind = match slot {
                PendingDirEntry::File { executable, content } => {
                    DirEntryKind::File { executable, content }
                }
                PendingDirEntry::Dir(subdir) => DirEntryKind::Dir(subdir.encode(chunks)?),
                PendingDirEntry::Link(target) => DirEntryKind::Link(target),
            };
            entries.push(DirEntry { name, kind });
        }
        encode_dir(&entries, chunks)
    }
}
