//! What a task has read: files of its code snapshot, and data on its host.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Digest;

/// Limits on the paths that one list of files keeps in a report and in the state.
const PATHS_MAX: usize = 500;
const PATHS_BYTES_MAX: usize = 48 << 10;
/// A folder with a longer path is never listed, which bounds the recursion.
const FOLDER_BYTES_MAX: usize = 1024;
/// More folded subfolders than this are the classes or shards of one dataset, which then counts as a
/// whole. Watching the others would only slow their reader.
const FOLDED_SUBFOLDERS_MAX: usize = 4;

/// The reads of all attempts and workers of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReads {
    /// The files of the snapshot that the command opened. `None` if any of its reads were not observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<OpenedFiles>,
    /// Like `files`, for an evaluation's server and the snapshot of that server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_files: Option<OpenedFiles>,
    /// The data outside the workspace, by absolute path, with the fingerprint that a `mount:` of that
    /// path would have. It has none if it changed during the task, or could not be listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host: BTreeMap<String, Option<Digest>>,
    /// The commit of each Hugging Face model that an ad hoc run loaded, by repository.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hub_models: BTreeMap<String, String>,
    /// The extensions of the files that it loaded from them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hub_extensions: BTreeSet<String>,
}

impl TaskReads {
    /// Adds the reads of another worker or attempt.
    #[must_use]
    pub fn merged(mut self, other: Self) -> Self {
        let union = |own: Option<OpenedFiles>, other: Option<OpenedFiles>| {
            Some(OpenedFiles(own?.0.into_iter().chain(other?.0).collect()))
        };
        self.files = union(self.files, other.files);
        self.server_files = union(self.server_files, other.server_files);
        for (path, fingerprint) in other.host {
            let known = self.host.entry(path).or_insert(fingerprint);
            *known = fingerprint.filter(|_| *known == fingerprint);
        }
        self.hub_models.extend(other.hub_models);
        self.hub_extensions.extend(other.hub_extensions);
        self
    }

    /// Folds the lists of files to the size that is stored. That only ever makes more files count.
    #[must_use]
    pub fn bounded(self) -> Self {
        let bound = |files: Option<OpenedFiles>| {
            let bytes = |files: &OpenedFiles| files.0.iter().map(String::len).sum::<usize>();
            files?.folded(PATHS_MAX).filter(|files| bytes(files) <= PATHS_BYTES_MAX)
        };
        Self { files: bound(self.files), server_files: bound(self.server_files), ..self }
    }
}

/// Paths in a code snapshot. One that ends with `/` stands for every file below that folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenedFiles(pub BTreeSet<String>);

impl OpenedFiles {
    /// Returns whether the file at `path` counts as opened.
    pub fn contains(&self, path: &str) -> bool {
        let mut folders = path.match_indices('/').map(|(end, _)| &path[..=end]);
        self.0.contains(path) || folders.any(|folder| self.0.contains(folder))
    }

    /// Replaces the largest folders' paths by `folder/`, so that at most `limit` remain. Returns `None`
    /// if the root alone has more entries.
    pub fn folded(&self, limit: usize) -> Option<Self> {
        let paths: Vec<&str> = self.0.iter().map(String::as_str).collect();
        let mut listed = Vec::new();
        list_folder(&paths, 0, limit, &mut listed).then(|| Self(listed.into_iter().collect()))
    }
}

/// Adds the sorted `paths` of one folder, which is their first `start` bytes, to `listed`. Subfolders
/// are folded so that `listed` stays within `limit`. Returns `false`, and adds none, if that is not enough.
fn list_folder(paths: &[&str], start: usize, limit: usize, listed: &mut Vec<String>) -> bool {
    let entry_end = |path: &str| path[start..].find('/').map_or(path.len(), |at| start + at + 1);
    let mut entries: Vec<&[&str]> =
        paths.chunk_by(|a, b| a[..entry_end(a)] == b[..entry_end(b)]).collect();
    if listed.len() + entries.len() > limit || start > FOLDER_BYTES_MAX {
        return false;
    }

    // The smallest entries come first, and each leaves one place for every later one.
    entries.sort_by_key(|paths| std::cmp::Reverse(paths.len()));
    let (listed_before, mut folded) = (listed.len(), 0);
    while let Some(paths @ &[first, ..]) = entries.pop() {
        let entry = &first[..entry_end(first)];
        if entry == first || !list_folder(paths, entry.len(), limit - entries.len(), listed) {
            listed.push(entry.to_owned());
            folded += usize::from(entry != first);
        }
    }

    let is_listed = start == 0 || folded <= FOLDED_SUBFOLDERS_MAX;
    if !is_listed {
        listed.truncate(listed_before);
    }
    is_listed
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(paths: &str) -> OpenedFiles {
        OpenedFiles(paths.split(' ').map(String::from).collect())
    }

    #[test]
    fn fold_keeps_small_folders_exact_and_loses_no_file() {
        let opened = files("a.py data/test/1 data/train/1 data/train/2 data/train/3 src/b src/c");
        assert_eq!(opened.folded(7), Some(opened.clone()));
        assert_eq!(opened.folded(6), Some(files("a.py data/test/1 data/train/ src/b src/c")));
        assert_eq!(opened.folded(4), Some(files("a.py data/ src/b src/c")));
        assert_eq!(opened.folded(2), None);
        assert_eq!(files("a a/ a/b a0").folded(9), Some(files("a a/ a0")));

        let images = (0..100).map(|number| format!("data/train/{}/{number}", number % 10));
        let classes = OpenedFiles(images.chain(["data/test/1".into()]).collect());
        assert_eq!(classes.folded(40), Some(files("data/test/1 data/train/")));
    }

    #[test]
    fn merge_drops_what_one_side_did_not_observe_or_saw_differently() {
        let [old, new] = [b"old", b"new"].map(|text| Some(Digest::of(text)));
        let reads = |paths, server_files, changed| TaskReads {
            files: Some(files(paths)),
            server_files,
            host: [("/same".to_owned(), old), ("/changed".to_owned(), changed)].into(),
            ..TaskReads::default()
        };
        let merged = reads("a", Some(files("s")), old).merged(reads("b", None, new));
        assert_eq!(merged, reads("a b", None, None));
    }
}
