//! What a task has read: files of its code snapshot, and data on its host.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Digest;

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
}
