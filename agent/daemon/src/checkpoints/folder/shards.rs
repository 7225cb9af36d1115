//! Selects the files of a gang's checkpoint that one worker restores. No I/O.
//!
//! A *shard* is a file that `own-shards` matches. A worker leaves one out only if another worker wrote
//! it. That worker restores it and has it in its next part, so the next checkpoint is whole.

use std::collections::BTreeMap;

use runyard_pipeline::{PathPatterns, PatternDialect};
use serde::{Deserialize, Serialize};

use super::manifest::FolderManifest;
use super::names::{self, FileRole};

/// How a worker restores shards.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(in crate::checkpoints) struct ShardRule {
    pub(in crate::checkpoints) patterns: Vec<String>,
    /// Whether the gang's size has changed. No part is then the worker's own, and it needs all shards.
    pub(in crate::checkpoints) is_resized: bool,
}

/// What one worker restores.
#[derive(Debug)]
pub(super) struct SelectedFiles {
    pub(super) manifest: FolderManifest,
    /// The index of the part that supplies each file.
    pub(super) sources: BTreeMap<String, usize>,
    /// A path under which several workers saved different shards, although this one needs all of them.
    pub(super) conflict: Option<String>,
}

impl ShardRule {
    /// Merges `parts`, of which the last is the worker's own, without the other workers' shards.
    /// `content` identifies the content of a path in the part with the given index.
    pub(super) fn select<C: PartialEq>(
        &self,
        parts: &[(String, FolderManifest)],
        content: impl Fn(usize, &str) -> C,
    ) -> SelectedFiles {
        let (mut manifest, mut sources) = FolderManifest::merge(parts);
        let patterns = PathPatterns::lenient(PatternDialect::Include, &self.patterns);
        let own = parts.len().checked_sub(1).filter(|_| !self.is_resized);
        let mut conflict = None;

        sources.retain(|path, source| {
            let written_by = |index: usize| {
                let (_, part) = &parts[index];
                part.files.get(path).filter(|_| !part.copies.contains(path))
            };

            if !self.patterns.is_empty() && patterns.matches(path) {
                let mut writers = (0..parts.len()).filter(|&index| written_by(index).is_some());
                if let Some((own, version)) = own.zip(own.and_then(written_by)) {
                    *source = own;
                    manifest.files.insert(path.clone(), *version);
                } else if self.is_resized {
                    if writers.any(|index| content(index, path) != content(*source, path)) {
                        conflict = Some(path.clone());
                    }
                } else if writers.next().is_some() {
                    manifest.files.remove(path);
                    return false;
                }
            } else if names::role(path, false) == FileRole::Log
                && let Some((own, version)) = own.zip(own.and_then(written_by))
            {
                // Each worker continues its own log.
                *source = own;
                manifest.files.insert(path.clone(), *version);
            }

            if own.and_then(written_by) != manifest.files.get(path) {
                manifest.copies.insert(path.clone());
            }
            true
        });
        manifest.normalize();
        SelectedFiles { manifest, sources, conflict }
    }
}

#[cfg(test)]
mod tests {
    use super::super::manifest::FileVersion;
    use super::*;

    /// Returns `part` after its worker has written `paths` at the time `modified_ns`.
    fn write(mut part: FolderManifest, paths: &[&str], modified_ns: i64) -> FolderManifest {
        for path in paths {
            part.files.insert((*path).into(), FileVersion { size: 1, modified_ns });
            part.copies.remove(*path);
        }
        part
    }

    fn restore(other: &FolderManifest, own: &FolderManifest, is_resized: bool) -> SelectedFiles {
        let parts = [("a".to_owned(), other.clone()), ("b".to_owned(), own.clone())];
        let rule = ShardRule { patterns: vec!["shard*".into()], is_resized };
        rule.select(&parts, |index, path| parts[index].1.files[path])
    }

    fn paths(selected: SelectedFiles) -> Vec<String> {
        assert!(selected.manifest.files.keys().eq(selected.sources.keys()));
        selected.sources.into_keys().collect()
    }

    #[test]
    fn resized_gang_gets_all_shards_and_later_leaves_out_only_those_that_another_worker_has() {
        let first = write(FolderManifest::default(), &["latest", "shard-0", "shard-1"], 1);
        let second = write(FolderManifest::default(), &["shard-2"], 2);
        assert_eq!(paths(restore(&first, &second, false)), ["latest", "shard-2"]);

        let all = restore(&first, &second, true);
        assert_eq!((all.manifest.files.len(), all.conflict), (4, None));
        let first = write(all.manifest.clone(), &["shard-0"], 3);
        let second = write(all.manifest, &["shard-1"], 4);
        assert_eq!(paths(restore(&first, &second, false)), ["latest", "shard-1", "shard-2"]);
        assert_eq!(restore(&first, &second, true).conflict, None, "a stale copy is no conflict");
    }

    #[test]
    fn shards_of_one_name_return_to_their_writers_and_cannot_be_merged() {
        let [older, newer] = [1, 2].map(|at| write(FolderManifest::default(), &["shard"], at));
        let restored = restore(&newer, &older, false);
        assert_eq!((restored.sources["shard"], &restored.manifest), (1, &older));
        assert_eq!(restore(&newer, &older, true).conflict.as_deref(), Some("shard"));
    }
}
