//! The result of a scan: the files to publish, and the entries that were left out.

use std::collections::BTreeSet;
use std::sync::Arc;

use nix::sys::stat::FileStat as RawStat;

use super::{FileError, FileStat, GitIgnoredPaths, RootDir};
use crate::tree::{RelPath, TreeLimits, TreeLink};

/// Limits on the size of a listing.
#[derive(Debug, Clone, Copy)]
pub struct ScanLimits {
    /// Maximum number of files and directories.
    pub entries: u64,
    /// Maximum total size of all files in bytes.
    pub bytes: u64,
    /// Maximum directory nesting depth.
    pub depth: usize,
}

impl Default for ScanLimits {
    fn default() -> Self {
        let TreeLimits { entries, bytes, depth, .. } = TreeLimits::default();
        Self { entries, bytes, depth }
    }
}

/// A file found by a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScannedFile {
    /// Path relative to the listing's root.
    pub path: RelPath,
    pub executable: bool,
    pub stat: FileStat,
}

impl ScannedFile {
    pub(super) fn new(path: RelPath, stat: &RawStat) -> Self {
        Self { path, executable: stat.st_mode & 0o100 != 0, stat: FileStat::from_raw(stat) }
    }
}

/// An entry omitted from a listing, with the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkippedEntry {
    pub path: String,
    pub reason: &'static str,
}

/// The entries that `exclude` patterns left out of a listing. A directory counts once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExcludedEntries {
    pub count: u64,
    /// The first few that were found.
    pub examples: Vec<RelPath>,
    /// The patterns that matched an entry, even if a later pattern overrode them.
    pub matched_patterns: BTreeSet<String>,
}

impl ExcludedEntries {
    const EXAMPLES_MAX: usize = 8;

    pub(super) fn add(&mut self, path: RelPath) {
        self.count += 1;
        if self.examples.len() < Self::EXAMPLES_MAX {
            self.examples.push(path);
        }
    }
}

/// A symlink that is stored in the tree as a copy of its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SymlinkCopy {
    /// The copy's path, relative to the listing's root.
    pub path: RelPath,
    /// The target, which is one of the listing's files.
    pub target: RelPath,
}

/// A sorted list of the files and directories below a root.
#[derive(Debug, Clone)]
pub struct FileListing {
    pub root: Arc<RootDir>,
    pub dirs: Vec<RelPath>,
    pub files: Vec<ScannedFile>,
    /// Copies that replace symlinks, where symlinks are allowed.
    pub symlink_copies: Vec<SymlinkCopy>,
    /// Entries omitted because they are not regular files. Only code snapshots omit entries.
    pub skipped: Vec<SkippedEntry>,
    pub excluded: ExcludedEntries,
    /// Symlinks that are kept. Their paths and targets are relative to the listing's root.
    pub links: Vec<TreeLink>,
    /// Submodules that a code snapshot lacks because they are not checked out.
    pub missing_submodules: Vec<RelPath>,
    /// Why git could not list the tracked files of a code snapshot, for each such repository.
    pub git_errors: Vec<String>,
    /// What a code snapshot lacks only because git ignores it.
    pub git_ignored: GitIgnoredPaths,
    /// The untracked files that a code snapshot lacks because they look like credentials.
    pub withheld_credentials: Vec<RelPath>,
    /// The files that are read only for their copies, and are not in the tree themselves.
    pub(crate) link_targets_outside_tree: BTreeSet<RelPath>,
    /// The prefix removed from each path in the tree.
    pub(crate) stripped_prefix: RelPath,
    /// Overrides the name of a single file in the tree.
    pub(crate) single_file_name: Option<RelPath>,
}

impl FileListing {
    pub(super) fn new(root: RootDir) -> Self {
        let root = Arc::new(root);
        Self {
            root,
            dirs: Vec::new(),
            files: Vec::new(),
            symlink_copies: Vec::new(),
            skipped: Vec::new(),
            excluded: ExcludedEntries::default(),
            links: Vec::new(),
            missing_submodules: Vec::new(),
            git_errors: Vec::new(),
            git_ignored: GitIgnoredPaths::default(),
            withheld_credentials: Vec::new(),
            link_targets_outside_tree: BTreeSet::new(),
            stripped_prefix: RelPath::default(),
            single_file_name: None,
        }
    }

    /// Returns the total size of all files in bytes, as of the scan.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.stat.size).sum()
    }

    /// Converts a path in the listing to its path in the tree.
    pub(crate) fn path_in_tree(&self, path: &RelPath) -> Result<RelPath, FileError> {
        Ok(RelPath::parse(self.text_in_tree(path))?)
    }

    pub(super) fn text_in_tree<'a>(&'a self, path: &'a RelPath) -> &'a str {
        if let Some(name) = &self.single_file_name {
            return name.as_str();
        }
        let rest =
            path.as_str().strip_prefix(self.stripped_prefix.as_str()).unwrap_or(path.as_str());
        rest.trim_start_matches('/')
    }

    /// Returns the paths that the files, copies and links have in the tree, sorted.
    pub fn tree_paths(&self) -> Vec<RelPath> {
        let files = self.files.iter().map(|file| &file.path);
        let files = files.filter(|path| !self.link_targets_outside_tree.contains(path));
        let copies = self.symlink_copies.iter().map(|copy| &copy.path);
        let listed_paths = files.chain(copies).chain(self.links.iter().map(|link| &link.path));
        let mut paths: Vec<RelPath> =
            listed_paths.filter_map(|path| self.path_in_tree(path).ok()).collect();
        paths.sort();
        paths
    }

    pub(super) fn skip(&mut self, path: &(impl ToString + ?Sized), reason: &'static str) {
        self.skipped.push(SkippedEntry { path: path.to_string(), reason });
    }

    /// Checks the number of entries, plus the `extra_entries` that were only visited, against the
    /// limit.
    pub(super) fn check_entry_limit(
        &self,
        limits: &ScanLimits,
        extra_entries: u64,
    ) -> Result<(), FileError> {
        let too_large = |unit, limit| {
            Err(FileError::TooLarge { path: self.root.path().to_owned(), unit, limit })
        };
        let entries =
            self.files.len() + self.symlink_copies.len() + self.links.len() + self.dirs.len();
        if entries as u64 + extra_entries > limits.entries {
            return too_large("files and directories", limits.entries);
        }
        Ok(())
    }
}
