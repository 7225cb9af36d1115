//! Changes a stored tree, reading and rewriting only the directories on the changed paths.

use std::collections::BTreeMap;

use runyard_blobs::chunk::split_into_chunks;
use runyard_blobs::tree::{ContentRef, DirEntry, DirEntryKind, TreeItem, encode_dir};
use runyard_blobs::{Chunk, ChunkRef};
use runyard_types::Digest;

use super::{ProjectBlobs, TreePath};
use crate::error::{TrackingError, escape_for_message};
use crate::limits;

type OpenDirectory = BTreeMap<String, EditedEntry>;

#[derive(Debug)]
enum EditedEntry {
    Stored(DirEntryKind),
    Open(OpenDirectory),
}

/// A tree with changes that are not stored yet. A method that fails changes nothing, because empty
/// directories are not stored.
#[derive(Debug)]
pub(crate) struct TreeEditor {
    pub(super) blobs: ProjectBlobs,
    root: EditedEntry,
    chunks: Vec<Chunk>,
}

impl TreeEditor {
    pub(crate) fn new(blobs: ProjectBlobs, root: Option<Digest>) -> Self {
        let root = match root {
            Some(root) => EditedEntry::Stored(DirEntryKind::Dir(root)),
            None => EditedEntry::Open(OpenDirectory::new()),
        };
        Self { blobs, root, chunks: Vec::new() }
    }

    /// Creates or replaces the file that consists of `parts`. `new_chunks` holds those that the store
    /// may lack.
    pub(crate) fn put_file(
        &mut self,
        path: &TreePath,
        parts: &[ChunkRef],
        mut new_chunks: Vec<Chunk>,
    ) -> Result<(), TrackingError> {
        let content = ContentRef::from_chunks(parts, &mut new_chunks)?;
        let (name, dir) = path.0.split_last().ok_or_else(|| path_conflict(""))?;
        let dir = self.open(dir)?.ok_or_else(|| path_conflict(name))?;
        match dir.get(name) {
            Some(entry) if entry.is_directory_with_files() => return Err(path_conflict(name)),
            None => check_entry_limit(dir)?,
            Some(_) => {}
        }

        let file = DirEntryKind::File { executable: false, content };
        dir.insert(name.clone(), EditedEntry::Stored(file));
        self.chunks.extend(new_chunks);
        Ok(())
    }

    pub(crate) fn put_bytes(
        &mut self,
        path: &TreePath,
        data: Vec<u8>,
    ) -> Result<(), TrackingError> {
        let chunks = split_into_chunks(data.into());
        let parts: Vec<ChunkRef> = chunks.iter().map(Chunk::reference).collect();
        self.put_file(path, &parts, chunks)
    }

    /// Puts the directory at `from` in the stored tree `root` at `to` as well, if it exists.
    pub(crate) fn copy_directory(
        &mut self,
        root: Option<Digest>,
        from: &TreePath,
        to: &TreePath,
    ) -> Result<(), TrackingError> {
        let Some(TreeItem::Dir(node)) = self.blobs.find(root, from)? else { return Ok(()) };
        let (name, parent) = to.0.split_last().ok_or_else(|| path_conflict(""))?;
        let parent = self.open(parent)?.ok_or_else(|| path_conflict(name))?;
        parent.insert(name.clone(), EditedEntry::Stored(DirEntryKind::Dir(node)));
        Ok(())
    }

    /// Removes files and directories, if they exist.
    pub(crate) fn remove(&mut self, paths: &[TreePath]) -> Result<(), TrackingError> {
        let names_and_parents = || paths.iter().filter_map(|path| path.0.split_last());
        // Only opening can fail, so open all parents first.
        names_and_parents().try_for_each(|(_, dir)| self.open(dir).map(drop))?;
        for (name, dir) in names_and_parents() {
            if let Some(dir) = self.open(dir)? {
                dir.remove(name);
            }
        }
        Ok(())
    }

    /// Returns the files in a directory, sorted by name.
    pub(super) fn files(
        &mut self,
        dir: &TreePath,
    ) -> Result<Vec<(String, ContentRef)>, TrackingError> {
        let entries = self.open(&dir.0)?.into_iter().flatten();
        let files = entries.filter_map(|(name, entry)| match entry {
            EditedEntry::Stored(DirEntryKind::File { content, .. }) => {
                Some((name.clone(), *content))
            }
            _ => None,
        });
        Ok(files.collect())
    }

    /// Opens or creates a directory. Returns `None` if a file is in the way.
    fn open(&mut self, names: &[String]) -> Result<Option<&mut OpenDirectory>, TrackingError> {
        let mut entry = &mut self.root;
        for name in names {
            let Some(dir) = entry.open(&self.blobs)? else { return Ok(None) };
            if !dir.contains_key(name) {
                check_entry_limit(dir)?;
            }
            let empty_dir = || EditedEntry::Open(OpenDirectory::new());
            entry = dir.entry(name.clone()).or_insert_with(empty_dir);
        }
        entry.open(&self.blobs)
    }

    /// Stores the changes durably, and returns the root, or `None` if the tree is empty.
    pub(crate) fn store(self) -> Result<Option<Digest>, TrackingError> {
        let Self { blobs, root, mut chunks } = self;
        let Some(DirEntryKind::Dir(root)) = root.encode(&mut chunks)? else { return Ok(None) };
        if !chunks.is_empty() {
            blobs.put(chunks)?;
        }
        Ok(Some(root))
    }
}

impl EditedEntry {
    fn open(&mut self, blobs: &ProjectBlobs) -> Result<Option<&mut OpenDirectory>, TrackingError> {
        if let Self::Stored(DirEntryKind::Dir(node)) = self {
            let entries = blobs.entries(*node)?;
            let entries =
                entries.iter().cloned().map(|entry| (entry.name, Self::Stored(entry.kind)));
            *self = Self::Open(entries.collect());
        }
        Ok(match self {
            Self::Open(dir) => Some(dir),
            Self::Stored(_) => None,
        })
    }

    fn is_directory_with_files(&self) -> bool {
        match self {
            Self::Stored(kind) => matches!(kind, DirEntryKind::Dir(_)),
            Self::Open(dir) => dir
                .values()
                .any(|entry| matches!(entry, Self::Stored(_)) || entry.is_directory_with_files()),
        }
    }

    /// Encodes the open directories. The limit on a path's depth bounds the recursion.
    fn encode(self, chunks: &mut Vec<Chunk>) -> Result<Option<DirEntryKind>, TrackingError> {
        let dir = match self {
            Self::Stored(kind) => return Ok(Some(kind)),
            Self::Open(dir) => dir,
        };

        let mut entries = Vec::with_capacity(dir.len());
        for (name, entry) in dir {
            entries.extend(entry.encode(chunks)?.map(|kind| DirEntry { name, kind }));
        }
        if entries.is_empty() {
            return Ok(None);
        }
        Ok(Some(DirEntryKind::Dir(encode_dir(&entries, chunks)?)))
    }
}

fn check_entry_limit(dir: &OpenDirectory) -> Result<(), TrackingError> {
    if dir.len() < limits::DIRECTORY_ENTRIES_MAX {
        return Ok(());
    }
    Err(TrackingError::Invalid(format!(
        "an artifact directory can have at most {} entries; use subdirectories, or an archive",
        limits::DIRECTORY_ENTRIES_MAX
    )))
}

fn path_conflict(name: &str) -> TrackingError {
    TrackingError::Invalid(format!(
        "cannot store artifact '{}': part of its path would be both a file and a directory; choose \
         another path",
        escape_for_message(name)
    ))
}
