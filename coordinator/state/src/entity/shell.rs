//! What a run that hosts `runyard shell` has besides its pipeline.

use std::collections::BTreeMap;

use runyard_types::{Digest, TaskKey};
use serde::{Deserialize, Serialize};

use super::{ResolvedInput, ResolvedSource};

/// The set-up of the stage that has `shell_host`. That stage keeps its command and outputs, so that
/// every stage of the run gets the parameters that it would get without the shell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShellSetup {
    /// The `sh` script that runs in place of the stage's command.
    pub script: String,
    /// The ended task or shell whose files the shell gets.
    pub origin: Option<TaskKey>,
    /// Set if the shell gets the inputs and variables of `origin`, instead of resolving its own.
    pub recorded: Option<RecordedTask>,
    /// Later ones replace the files of earlier ones.
    pub overlays: Vec<ShellOverlay>,
    /// The cache scope of `origin`, if that ran code from a fork. The shell then has a fork's limits.
    pub fork_cache_scope: Option<String>,
}

/// The inputs and variables with which a task ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedTask {
    pub inputs: Vec<ResolvedInput>,
    pub env: BTreeMap<String, String>,
}

/// Files of an earlier task that are copied into a shell's working directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShellOverlay {
    pub root: Digest,
    /// The `path` of the output that the tree was stored for. Empty for the changes of a shell.
    pub path: String,
    /// Whether `path` is known to have been a directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_directory: bool,
}

impl ShellSetup {
    /// Returns the trees that the shell takes from its origin, each with a name for messages.
    pub fn trees(&self) -> impl Iterator<Item = (&str, Digest)> {
        let inputs = self.recorded.iter().flat_map(|recorded| &recorded.inputs);
        let inputs = inputs.filter_map(|input| {
            let ResolvedSource::Tree(root) = input.source else { return None };
            Some((input.name.as_str(), root))
        });
        inputs.chain(self.overlays.iter().map(|overlay| ("kept files", overlay.root)))
    }
}
