//! What a scan of a stage's files does with symlinks, and which entries it leaves out.

use std::collections::BTreeSet;
use std::path::PathBuf;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use nix::sys::stat::SFlag;

use super::link_target::{bad_link, resolve_link};
use super::scan::{FileScanner, file_kind};
use super::{FileError, SymlinkCopy};
use crate::tree::{RelPath, TreeLink};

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
}

const UNLISTED_DIRECTORY: &str = "a directory that is not stored with it; write a copy instead, \
                                  for example with `cp -rL`";
const UNSUPPORTED_DIRECTORY: &str = "a directory, and such links are stored only once the whole \
                                     cluster is upgraded; remove the link or write a copy";
const SPECIAL_FILE: &str = "which is not a regular file; remove the link";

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

    /// Applies the link policy to the symlinks that `scanner` has found.
    pub(super) fn add_links(&self, scanner: &mut FileScanner) -> Result<(), FileError> {
        let mut links = scanner.links.take().unwrap_or_default();
        if links.is_empty() {
            return Ok(());
        }
        links.sort();
        links.dedup();

        let root = scanner.listing.root.clone();
        let files = scanner.listing.files.iter().map(|file| &file.path);
        let listed: BTreeSet<RelPath> = files
            .chain(&scanner.listing.dirs)
            .chain([&scanner.listing.stripped_prefix])
            .cloned()
            .collect();

        for path in links {
            let target = resolve_link(&root, &path, &self.root_aliases)?;
            let is_listed = listed.contains(&target);
            let is_target_scanned =
                is_listed || scanner.listing.link_targets_outside_tree.contains(&target);
            if self.links == LinkPolicy::Keep && is_listed {
                scanner.listing.links.push(TreeLink { path, target });
                continue;
            }
            if self.links == LinkPolicy::Deduplicate && is_target_scanned {
                continue;
            }

            let stat = root.stat(&target)?;
            if file_kind(&stat) != SFlag::S_IFREG {
                let reason = match file_kind(&stat) {
                    SFlag::S_IFDIR if is_listed => UNSUPPORTED_DIRECTORY,
                    SFlag::S_IFDIR => UNLISTED_DIRECTORY,
                    _ => SPECIAL_FILE,
                };
                return Err(bad_link(&path, &root.read_link(&path)?, reason));
            }

            if !is_target_scanned {
                scanner.add_file(target.clone(), &stat)?;
                scanner.listing.link_targets_outside_tree.insert(target.clone());
            }
            scanner.listing.symlink_copies.push(SymlinkCopy { path, target });
        }
        Ok(())
    }
}
