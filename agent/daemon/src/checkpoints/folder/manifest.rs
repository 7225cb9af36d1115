//! The manifest of a saved checkpoint directory: what its tree cannot express, and how the parts of
//! a gang are merged. A *part* is what one worker saved. A path's *shape* ignores step numbers, so
//! the *step directories* `checkpoint-100` and `checkpoint-200` have the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;

use serde::{Deserialize, Serialize};

use super::names::parent;

/// The manifest's name in the tree. Scans skip hidden names, so no stage's file collides with it.
pub(super) const MANIFEST_FILE: &str = ".runyard-checkpoint";

/// Returns where a snapshot's tree has the output file at `path` in the working directory.
pub(super) fn stored_output_path(path: &str) -> String {
    format!(".runyard-outputs/{path}")
}

/// Identifies the content of a file. A restored file keeps its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileVersion {
    pub(super) size: u64,
    /// The mtime, in ns since the Unix epoch.
    pub(super) modified_ns: i64,
}

impl FileVersion {
    pub(super) fn of(meta: &Metadata) -> Self {
        let modified_ns = meta.mtime().saturating_mul(1_000_000_000);
        Self { size: meta.len(), modified_ns: modified_ns.saturating_add(meta.mtime_nsec()) }
    }
}

/// A symlink to another entry of the checkpoint directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedLink {
    /// The final target, relative to the checkpoint directory.
    pub(super) target: String,
    pub(super) modified_ns: i64,
}

/// What a worker had written to its outputs, outside the checkpoint directory. Paths are relative to
/// the working directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SavedOutputs {
    pub(super) rank: u32,
    pub(super) files: BTreeMap<String, FileVersion>,
    /// The final target of each symlink.
    pub(super) links: BTreeMap<String, String>,
}

/// The files that one save writes, in order: the [shape](super::names::path_shape) and size of
/// each.
pub(super) type SavePattern = Vec<(String, u64)>;

/// Describes a saved checkpoint directory. Paths are relative to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FolderManifest {
    pub(super) files: BTreeMap<String, FileVersion>,
    pub(super) dirs: BTreeSet<String>,
    pub(super) links: BTreeMap<String, SavedLink>,
    /// In a gang, the entries that this worker removed, with the time in Unix ms. Other workers may
    /// still have their own copies or parts of them.
    pub(super) removed: BTreeMap<String, u64>,
    /// What the last save wrote, by the shape of its step directory; under `""` for other files.
    pub(super) patterns: BTreeMap<String, SavePattern>,
    pub(super) outputs: SavedOutputs,
    /// The files that this worker restored from another worker's part, and has not changed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) copies: BTreeSet<String>,
    /// Whether this is the part of a secondary worker under `from: first`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) omits_state: bool,
    /// In such a part, the shapes of the entries that the first worker has written too.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) shared_shapes: BTreeSet<String>,
}

impl FolderManifest {
    /// Merges the parts of a gang as if its workers had shared a directory: the newest version of
    /// each entry wins, unless a worker removed it later. Also returns the index of the part that
    /// supplies each file. Each part comes with its root digest; the last is the worker's own.
    pub(super) fn merge(parts: &[(String, Self)]) -> (Self, BTreeMap<String, usize>) {
        let is_removed = |path: &str, modified_ns: i64| {
            let modified_ms = u64::try_from(modified_ns / 1_000_000).unwrap_or(0);
            let removal =
                |path: &str| parts.iter().filter_map(|(_, part)| part.removed.get(path)).max();
            ancestors(path).filter_map(removal).any(|at| *at > modified_ms)
        };

        // Order by root digest, so that all workers break ties in the same way.
        let mut order: Vec<_> = parts.iter().enumerate().collect();
        order.sort_by_key(|&(_, (root_digest, _))| root_digest);
        let mut merged = Self::default();
        let mut sources = BTreeMap::new();
        for (index, (_, part)) in order {
            for (path, version) in &part.files {
                let existing = merged.files.get(path);
                if existing.is_none_or(|existing| existing.modified_ns < version.modified_ns)
                    && !is_removed(path, version.modified_ns)
                {
                    merged.files.insert(path.clone(), *version);
                    sources.insert(path.clone(), index);
                }
            }
            for (path, link) in &part.links {
                let existing = merged.links.get(path);
                if existing.is_none_or(|existing| existing.modified_ns < link.modified_ns)
                    && !is_removed(path, link.modified_ns)
                {
                    merged.links.insert(path.clone(), link.clone());
                }
            }
            // Directories have no recorded time, so any removal counts as later.
            merged.dirs.extend(part.dirs.iter().filter(|dir| !is_removed(dir, 0)).cloned());
        }

        if let Some((_, local_part)) = parts.last() {
            merged.patterns.clone_from(&local_part.patterns);
            merged.shared_shapes.clone_from(&local_part.shared_shapes);
        }
        merged.normalize();
        (merged, sources)
    }

    /// Adds the directories above all entries, and drops the links that have no target or whose
    /// path is taken.
    pub(super) fn normalize(&mut self) {
        let entries = self.files.keys().chain(self.links.keys()).chain(&self.dirs);
        let parents: BTreeSet<&str> = entries.flat_map(|path| ancestors(parent(path))).collect();
        let parents: Vec<String> = parents.into_iter().map(str::to_owned).collect();
        self.dirs.extend(parents);

        let exists = |path: &str| self.files.contains_key(path) || self.dirs.contains(path);
        self.links.retain(|path, link| exists(&link.target) && !exists(path));
    }
}

/// Iterates over `path` and the directories above it, without the top.
pub(super) fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(parent(path))).take_while(|path| !path.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(root: &str, files: &[(&str, i64)]) -> (String, FolderManifest) {
        let file = |(path, ms): &(&str, i64)| {
            ((*path).to_owned(), FileVersion { size: 1, modified_ns: ms * 1_000_000 })
        };
        let files = files.iter().map(file).collect();
        let mut manifest = FolderManifest { files, ..Default::default() };
        manifest.normalize();
        (root.to_owned(), manifest)
    }

    #[test]
    fn gang_parts_merge_to_the_newest_files_without_rotated_directories() {
        let mut first = part("a", &[("checkpoint-2/model", 20), ("last.pt", 20)]);
        first.1.removed.insert("checkpoint-1".into(), 21);
        // The second worker still has what it restored, and never rotates.
        let stale = [("checkpoint-1/rng_1", 10), ("last.pt", 10), ("checkpoint-2/rng_1", 19)];
        let second = part("b", &stale);
        let (merged, sources) = FolderManifest::merge(&[first.clone(), second.clone()]);
        let paths: Vec<&String> = merged.files.keys().collect();
        assert_eq!(paths, ["checkpoint-2/model", "checkpoint-2/rng_1", "last.pt"]);
        assert_eq!(sources["last.pt"], 0);
        assert_eq!(merged.dirs, BTreeSet::from(["checkpoint-2".to_owned()]));
        assert_eq!(FolderManifest::merge(&[second, first]).0, merged);
    }
}
