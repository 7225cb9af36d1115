//! Finds the files that differ between two versions.

use std::collections::{BTreeSet, HashSet};

use runyard_blobs::{FileEntry, TreeLink, TreeListing};
use runyard_checks::TableSummary;
use runyard_remote::{RemoteFile, RemoteManifest};

/// The files of a version.
#[derive(Debug)]
pub enum VersionListing {
    Stored(TreeListing),
    /// The data stays in its bucket or mount, and only this manifest is stored.
    InPlace(RemoteManifest),
}

/// A file of a [`VersionListing`].
#[derive(Debug, Clone, Copy)]
pub enum ListedFile<'l> {
    Stored(&'l FileEntry),
    Link(&'l TreeLink),
    InPlace(&'l RemoteFile),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    Added,
    Removed,
    Modified,
    /// The sizes are equal, and the versions record different kinds of checksum.
    Unknown,
}

/// A file that differs.
#[derive(Debug)]
pub struct FileChange<'l> {
    pub path: &'l str,
    pub kind: ChangeKind,
    /// The file in the old and in the new version.
    pub files: [Option<ListedFile<'l>>; 2],
    /// For a table that was read: its old and new summary.
    pub(crate) table_summaries: [Option<TableSummary>; 2],
    /// Why a table was not compared; empty otherwise.
    pub skip_reason: String,
    /// What was left out of the file or guessed, or why it is not read as a table.
    pub(crate) remarks: Vec<String>,
    /// Whether it may be a table, and fits in the limit on what is read.
    pub(crate) is_selected: bool,
}

impl<'l> FileChange<'l> {
    fn new(path: &'l str, kind: ChangeKind, files: [Option<ListedFile<'l>>; 2]) -> Self {
        let (table_summaries, skip_reason, remarks) = Default::default();
        Self { path, kind, files, table_summaries, skip_reason, remarks, is_selected: false }
    }
}

impl ChangeKind {
    pub(crate) const ALL: [Self; 4] = [Self::Added, Self::Removed, Self::Modified, Self::Unknown];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Removed => "removed",
            Self::Modified => "modified",
            Self::Unknown => "unknown",
        }
    }
}

impl<'l> ListedFile<'l> {
    fn path(self) -> &'l str {
        match self {
            Self::Stored(file) => file.path.as_str(),
            Self::Link(link) => link.path.as_str(),
            Self::InPlace(file) => &file.path,
        }
    }

    pub(crate) fn size(self) -> u64 {
        match self {
            Self::Stored(file) => file.size,
            Self::Link(_) => 0,
            Self::InPlace(file) => file.size,
        }
    }

    /// Compares the files' content. Returns `None` if the listings have no comparable checksums.
    fn is_equal(self, other: Self) -> Option<bool> {
        let checksums_match =
            |a: &Option<String>, b: &Option<String>| Some(a.as_ref()? == b.as_ref()?);
        match (self, other) {
            (Self::Stored(a), Self::Stored(b)) => Some(a == b),
            (Self::Link(a), Self::Link(b)) => Some(a == b),
            (Self::Link(_), _) | (_, Self::Link(_)) => Some(false),
            _ if self.size() != other.size() => Some(false),
            _ if self.size() == 0 => Some(true),
            (Self::InPlace(a), Self::InPlace(b)) => {
                checksums_match(&a.sha256, &b.sha256).or_else(|| checksums_match(&a.etag, &b.etag))
            }
            _ => None,
        }
    }
}

impl VersionListing {
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.sorted_files().into_iter().map(ListedFile::path)
    }

    fn sorted_files(&self) -> Vec<ListedFile<'_>> {
        let mut files: Vec<_> = match self {
            Self::Stored(tree) => tree
                .files
                .iter()
                .map(ListedFile::Stored)
                .chain(tree.links.iter().map(ListedFile::Link))
                .collect(),
            Self::InPlace(manifest) => manifest.files.iter().map(ListedFile::InPlace).collect(),
        };
        files.sort_by_key(|file| file.path());
        files
    }
}

/// Returns the changes from `old` to `new`, sorted by path.
pub fn changes<'l>(old: &'l VersionListing, new: &'l VersionListing) -> Vec<FileChange<'l>> {
    let mut sides = [old, new].map(|listing| listing.sorted_files().into_iter().peekable());
    let mut changes = Vec::new();
    while let Some(path) = sides.iter_mut().filter_map(|side| Some(side.peek()?.path())).min() {
        let files = sides.each_mut().map(|side| side.next_if(|file| file.path() == path));
        let kind = match files {
            [Some(old), Some(new)] => match old.is_equal(new) {
                Some(true) => continue,
                Some(false) => ChangeKind::Modified,
                None => ChangeKind::Unknown,
            },
            [None, _] => ChangeKind::Added,
            [_, None] => ChangeKind::Removed,
        };
        changes.push(FileChange::new(path, kind, files));
    }
    changes
}

/// Returns whether each removed file has the content of an added one, as after a move.
pub fn are_removals_moves(changes: &[FileChange<'_>]) -> bool {
    let contents = |kind: ChangeKind| {
        let files = changes.iter().filter(|it| it.kind == kind).flat_map(|it| it.files).flatten();
        let contents = files.map(|file| match file {
            ListedFile::Stored(file) => Some(&file.chunks),
            ListedFile::Link(_) | ListedFile::InPlace(_) => None,
        });
        contents.collect::<HashSet<_>>()
    };
    let removed = contents(ChangeKind::Removed);
    !removed.contains(&None) && removed.is_subset(&contents(ChangeKind::Added))
}

/// Returns the files of `new` that are not among the sorted `changes`, each as if it had been added.
pub(crate) fn unchanged_files<'l>(
    new: &'l VersionListing,
    changes: &[FileChange<'_>],
) -> Vec<FileChange<'l>> {
    let is_changed = |path| changes.binary_search_by_key(&path, |change| change.path).is_ok();
    let files = new.sorted_files().into_iter().filter(|file| !is_changed(file.path()));
    files.map(|file| FileChange::new(file.path(), ChangeKind::Added, [None, Some(file)])).collect()
}

/// A column with its type in the old and in the new table. At least one is present.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ColumnChange<'t> {
    pub(crate) name: &'t str,
    pub(crate) types: [Option<String>; 2],
}

/// Returns the columns that were added, removed or given another type, old ones first.
pub(crate) fn column_changes<'t>(
    old: &'t TableSummary,
    new: &'t TableSummary,
) -> Vec<ColumnChange<'t>> {
    let mut seen = BTreeSet::new();
    let names = old.columns.iter().chain(&new.columns).map(|column| column.name.as_str());
    let changes = names.filter(|name| seen.insert(*name)).map(|name| {
        let column_type = |table: &TableSummary| {
            Some(table.columns.iter().find(|column| column.name == name)?.kind.to_string())
        };
        ColumnChange { name, types: [old, new].map(column_type) }
    });
    changes.filter(|change| change.types[0] != change.types[1]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_with_incomparable_checksums_are_never_reported_as_equal() {
        let file = |path: &str, size, etag: &str, sha256: &str| RemoteFile {
            path: path.into(),
            size,
            etag: Some(etag.to_owned()).filter(|value| !value.is_empty()),
            sha256: Some(sha256.to_owned()).filter(|value| !value.is_empty()),
            ..RemoteFile::default()
        };
        let listing =
            |files| VersionListing::InPlace(RemoteManifest { files, ..Default::default() });
        let old = listing(vec![
            file("a", 1, "1", ""),
            file("b", 1, "1", ""),
            file("c", 1, "1", ""),
            file("d", 1, "1", ""),
            file("e", 1, "1", ""),
        ]);
        let new = listing(vec![
            file("f", 1, "1", ""),
            file("b", 1, "1", ""),
            file("c", 1, "2", ""),
            file("d", 1, "", "1"),
            file("e", 2, "", "1"),
        ]);
        let found: Vec<_> = changes(&old, &new)
            .iter()
            .map(|change| format!("{} {}", change.path, change.kind.name()))
            .collect();
        assert_eq!(found, ["a removed", "c modified", "d unknown", "e modified", "f added"]);
    }
}
