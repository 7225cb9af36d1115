//! What was observed about an ad hoc run: its submission, its Python environment and its results.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use runyard_text::shell_quote_if_needed;
use runyard_types::TaskReads;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// An ad hoc command as it was submitted. The CLI stores it, so new fields need defaults.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct AdhocSubmission {
    /// The absolute path of the directory of the code snapshot.
    pub folder: PathBuf,
    /// The keys of the stage that the command and its flags give.
    pub stage: Map<String, Value>,
    /// The environment of the user's host, if the command ran in one.
    pub python: Option<ObservedPython>,
}

/// The contents of a virtual or conda environment.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ObservedPython {
    /// The environment's absolute path.
    pub prefix: String,
    /// The interpreter's version, such as `3.12`.
    pub version: String,
    /// A pinned requirement for each package that is neither editable nor from conda.
    pub requirements: Vec<String>,
    /// The packages that came from a local file or a URL with a login.
    pub private_packages: Vec<String>,
    /// The packages that conda or the system installed for the Python beneath a virtual environment.
    pub inherited_packages: Vec<String>,
    /// The conda packages, as `CHANNEL::NAME=VERSION=BUILD`.
    pub conda_packages: Vec<String>,
    pub conda_channels: Vec<String>,
    /// The directories of the code snapshot from which editable projects are imported.
    pub source_dirs: Vec<String>,
    /// The console scripts of those projects, each with its `MODULE:FUNCTION`.
    pub project_scripts: BTreeMap<String, String>,
    /// The absolute paths of editable code that the snapshot cannot replace.
    pub live_paths: Vec<String>,
}

impl ObservedPython {
    /// Returns a line of shell code that makes Python import the editable projects from the working
    /// directory, or nothing if there are none. The paths are absolute, so they survive a `cd`.
    pub fn import_line(&self) -> String {
        if self.source_dirs.is_empty() {
            return String::new();
        }
        let dirs = self.source_dirs.iter().map(|dir| match dir.as_str() {
            "." => "\"$PWD\"".to_owned(),
            dir => format!("\"$PWD\"/{}", shell_quote_if_needed(dir)),
        });
        format!(
            "export PYTHONPATH={}\"${{PYTHONPATH:+:$PYTHONPATH}}\"\n",
            Vec::from_iter(dirs).join(":")
        )
    }
}

/// A finished ad hoc run.
#[derive(Debug, Clone, Default)]
pub struct ObservedRun {
    pub name: String,
    pub uid: String,
    pub submission: AdhocSubmission,
    /// The files and directories of the code snapshot.
    pub code_files: BTreeSet<String>,
    pub code_dirs: BTreeSet<String>,
    pub reads: TaskReads,
    /// The files that the command created or changed outside its outputs, the largest first.
    pub written_files: Vec<String>,
    /// For each archive that it unpacked, the written files that are its members or the archive itself.
    pub unpacked: Vec<BTreeSet<String>>,
    /// The names of the declared outputs in which the command left files.
    pub filled_outputs: BTreeSet<String>,
    /// The paths of those outputs that are a single file.
    pub file_outputs: BTreeSet<String>,
    /// The names of the models that it logged to MLflow.
    pub logged_models: BTreeSet<String>,
    /// The last value of each metric.
    pub metrics: BTreeMap<String, f64>,
    /// Whether the run's host can build conda environments.
    pub has_micromamba: bool,
    /// Why the observation is incomplete, each with a remedy.
    pub gaps: Vec<String>,
}

impl ObservedRun {
    /// Returns whether the run made the test data at `path`. A cache that it left in a folder of the
    /// snapshot's examples does not count.
    pub fn wrote_test_data(&self, path: &str) -> bool {
        let is_below = |file: &&String| Path::new(file).starts_with(path);
        let written: BTreeSet<&String> = self.written_files.iter().filter(is_below).collect();
        let kept = self.code_files.iter().filter(is_below).filter(|file| !written.contains(file));
        written.len() > kept.count()
    }
}
