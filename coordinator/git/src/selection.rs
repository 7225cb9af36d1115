//! Decides which entries of a commit a partial checkout has.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The files that decide how the entries in and below their directory are checked out.
const SETTINGS_FILES: [&str; 3] = [".gitattributes", ".gitmodules", ".lfsconfig"];
/// The most symlinks that one path may pass through, as on Linux.
const HOPS_MAX: usize = 40;
/// The total length of the paths to visit. Beyond it, the whole commit is selected.
const VISITED_BYTES_MAX: usize = 16 << 20;

/// A part of a commit and its submodules. Paths are relative to the checkout's root.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PathSelection {
    /// The entries that are selected with everything below them.
    subtrees: BTreeSet<PathBuf>,
    /// The entries that are selected alone, because a path or a symlink leads to or through them.
    entries: BTreeSet<PathBuf>,
}

impl PathSelection {
    pub(crate) fn everything() -> Self {
        Self { subtrees: BTreeSet::from([PathBuf::new()]), entries: BTreeSet::new() }
    }

    pub(crate) fn has_subtree(&self, path: &Path) -> bool {
        path.ancestors().any(|ancestor| self.subtrees.contains(ancestor))
    }

    /// Returns whether an entry of a selected directory is selected.
    pub(crate) fn has_entry(&self, path: &Path) -> bool {
        self.entries.contains(path)
            || self.has_subtree(path)
            || SETTINGS_FILES.iter().any(|name| path.ends_with(name))
    }

    /// Adds everything below `paths`, and the entries that are needed to resolve `paths` and `links`.
    /// `read_link` returns the target of each symlink that is known so far.
    pub(crate) fn extended(
        mut self,
        paths: &[PathBuf],
        links: &[PathBuf],
        read_link: impl Fn(&Path) -> Option<PathBuf>,
    ) -> Self {
        let mut budget = VISITED_BYTES_MAX;
        for path in paths {
            if let Some(target) = self.follow(path, &read_link, &mut budget)
                && !self.has_subtree(&target)
            {
                self.subtrees.insert(target);
            }
        }
        if self.has_subtree(Path::new("")) {
            return Self::everything();
        }

        for link in links {
            self.follow(link, &read_link, &mut budget);
        }
        if budget == 0 { Self::everything() } else { self }
    }

    /// Selects each entry that `path` passes through. Returns the last one, or `None` if the path
    /// loops or leaves the checkout.
    fn follow(
        &mut self,
        path: &Path,
        read_link: impl Fn(&Path) -> Option<PathBuf>,
        budget: &mut usize,
    ) -> Option<PathBuf> {
        // The components that are left, last first.
        let mut remaining: Vec<OsString> = path.iter().rev().map(OsString::from).collect();
        let mut resolved = PathBuf::new();
        let mut hops = 0;

        while let Some(name) = remaining.pop() {
            *budget = budget.saturating_sub(resolved.as_os_str().len() + name.len());
            if *budget == 0 || hops > HOPS_MAX || name == "/" || name == ".." && !resolved.pop() {
                return None;
            }
            if name == "." || name == ".." {
                continue;
            }

            resolved.push(name);
            if !self.has_entry(&resolved) {
                self.entries.insert(resolved.clone());
            }
            if let Some(target) = read_link(&resolved) {
                resolved.pop();
                remaining.extend(target.iter().rev().map(OsString::from));
                hops += 1;
            }
        }
        Some(resolved)
    }
}
