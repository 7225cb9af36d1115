//! What a scan of a stage's files does with symlinks, and which entries it leaves out.

use std::path::PathBuf;

use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::FileError;

/// What becomes of symlinks. Every policy rejects a link that dangles or leaves the scan's root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LinkPolicy {
    /// Every link is an error.
    #[default]
    Reject,
    /// A link to a listed entry stays a link. A link to any other file becomes a copy.
    Keep,
    /// A link to a file becomes a copy, and a link to a directory is an error. Release 0.1 can read
    /// the tree.
    Copy,
    /// Every file is listed once: a link to a listed entry is omitted, and the first link to any
    /// other file becomes a copy.
    Deduplicate,
}

impl LinkPolicy {
    /// Returns `Keep` if all readers of the tree support links, and otherwise `Copy`.
    pub fn keep_if(is_supported: bool) -> Self {
        if is_supported { Self::Keep } else { Self::Copy }
    }
}

/// Options for listing a stage's files.
#[derive(Debug, Clone, Default)]
pub struct ScanOptions {
    pub links: LinkPolicy,
    /// Gitignore patterns of entries to leave out of directories, relative to the tree's root.
    pub exclude: Vec<String>,
    /// Other absolute paths at which the writer of the links saw the scan's root.
    pub root_aliases: Vec<PathBuf>,
}

/// Compiled [`ScanOptions::exclude`] patterns, for a caller that lists files itself.
#[derive(Debug)]
pub struct ExcludeFilter(Gitignore);

impl ExcludeFilter {
    /// # Errors
    /// Fails if a pattern is not valid.
    pub fn new(patterns: &[String]) -> Result<Self, FileError> {
        ScanOptions { exclude: patterns.to_vec(), ..ScanOptions::default() }
            .exclude_matcher()
            .map(Self)
    }

    /// Returns whether the entry at `path` in the tree is left out. Its parents are not checked.
    pub fn excludes(&self, path: &str, is_dir: bool) -> bool {
        self.0.matched(path, is_dir).is_ignore()
    }

    /// Returns whether the file at `path` is left out, or a directory above it.
    pub fn excludes_file(&self, path: &str) -> bool {
        let mut dirs = path.match_indices('/').map(|(end, _)| &path[..end]);
        self.excludes(path, false) || dirs.any(|dir| self.excludes(dir, true))
    }
}

impl ScanOptions {
    pub(super) fn exclude_matcher(&self) -> Result<Gitignore, FileError> {
        let mut builder = GitignoreBuilder::new(".");
        for pattern in &self.exclude {
            let added = builder.add_line(None, pattern);
            added.map_err(|error| {
                FileError::BadExcludePattern(pattern.clone(), error.to_string())
            })?;
        }
        builder.build().map_err(|error| {
            FileError::BadExcludePattern(self.exclude.join(", "), error.to_string())
        })
    }
}
