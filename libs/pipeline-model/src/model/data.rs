//! The inputs and outputs of stages.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

use runyard_types::{AliasName, DeploymentName, ModelName, Name, StageName};
use serde::{Deserialize, Serialize};

use crate::model::{DataCheck, DatasetRef, DriftBaseline, RegisterAs, RemoteSource, RowSelector};

/// A model version, identified by number or by alias.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelAt {
    /// A version number, starting at 1.
    Version(u64),
    /// The version that the alias points to when the run starts.
    Alias(AliasName),
}

impl fmt::Display for ModelAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(number) => write!(f, "{number}"),
            Self::Alias(alias) => write!(f, "{alias}"),
        }
    }
}

/// A registered model at a version or alias, such as `digits@champion`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ModelRef {
    pub name: ModelName,
    /// The version or alias after the `@`.
    pub at: ModelAt,
}

impl ModelRef {
    /// Returns what to append to the message that this alias does not exist. Empty unless it is `latest`.
    pub fn missing_alias_remedy(&self) -> &'static str {
        match &self.at {
            ModelAt::Alias(alias) if alias.as_str() == "latest" => {
                "; `latest` is only for datasets, so name a version by its number or an alias"
            }
            ModelAt::Alias(_) | ModelAt::Version(_) => "",
        }
    }
}

impl fmt::Display for ModelRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.at)
    }
}

/// The source of an input's content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    /// An output of another stage of the run.
    Output { stage: StageName, output: Name },
    /// A file or directory relative to the pipeline file, uploaded when the run is submitted.
    File(String),
    /// An absolute host path, mounted read-only. The node must allow it.
    Mount {
        path: String,
        /// Whether the cache key hashes the file contents instead of a listing of paths, sizes
        /// and mtimes.
        #[serde(default)]
        digest: bool,
    },
    /// A registered model.
    Model(ModelRef),
    /// An output of a sweep's best trial: `search.best.model`.
    BestTrial { stage: StageName, output: Name },
    /// The outputs of a sweep's best `count` trials, in one directory per rank: `1` for the best,
    /// then `2` and so on. With `output`, each directory is that output (`search.top(3).model`).
    /// Without it, each has one entry per output (`search.top(3)`).
    TopTrials { stage: StageName, count: u32, output: Option<Name> },
    /// A version of a dataset.
    Dataset(DatasetRef),
    /// Content that an agent fetches from outside the cluster.
    Remote(RemoteSource),
}

impl Source {
    /// Returns whether this is a `file:` input at or above the repository's `path`.
    pub fn holds_file(&self, path: &str) -> bool {
        matches!(self, Self::File(input) if Path::new(path).starts_with(input))
    }

    /// Returns the stage of the same run that produces the content, if one does.
    pub fn stage(&self) -> Option<&StageName> {
        match self {
            Self::Output { stage, .. }
            | Self::BestTrial { stage, .. }
            | Self::TopTrials { stage, .. } => Some(stage),
            Self::File(_)
            | Self::Mount { .. }
            | Self::Model(_)
            | Self::Dataset(_)
            | Self::Remote(_) => None,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Output { stage, output } => write!(f, "{stage}.{output}"),
            Self::File(path) => write!(f, "file:{path}"),
            Self::Mount { path, .. } => write!(f, "mount:{path}"),
            Self::Model(model) => write!(f, "model://{model}"),
            Self::Dataset(dataset) => write!(f, "dataset://{dataset}"),
            Self::Remote(remote) => write!(f, "{remote}"),
            Self::BestTrial { stage, output } => write!(f, "{stage}.best.{output}"),
            Self::TopTrials { stage, count, output: None } => write!(f, "{stage}.top({count})"),
            Self::TopTrials { stage, count, output: Some(output) } => {
                write!(f, "{stage}.top({count}).{output}")
            }
        }
    }
}

/// An input of a stage. Its path is passed in `$RUNYARD_INPUT_NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Input {
    pub source: Source,
    /// The input's path in the workspace. If unset, Runyard chooses one.
    #[serde(default)]
    pub at: Option<String>,
    /// Patterns for the files to take, as `IncludeFilter` reads them. If
    /// empty, all files are taken.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub include: Vec<String>,
    /// The conditions that the input's tables must meet before the stage starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<DataCheck>,
    /// The prefix of the secrets with which a remote source is read, instead of the usual ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connection: Option<super::SecretName>,
    /// The labelled rows to take from a captured dataset, instead of its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<RowSelector>,
    /// Whether the input is an empty folder, and no error, while `rows` or a parameter finds nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// Whether the input has `fetch: false`: the stage gets a list of the pinned objects, and reads
    /// them itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub streamed: bool,
    /// Whether a version that is in place on a mount is given as symlinks to its files, and never copied.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uses_symlinks: bool,
    /// Patterns for the files that parameters choose: those of `include` that have a parameter, or else
    /// `*`. Empty if no parameter chooses files. Unless the input is optional, one such file must have data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chosen_patterns: Vec<String>,
}

impl Input {
    /// Returns whether the input is an empty folder while its model's alias does not exist. A
    /// reproduction names version 0, which never does.
    pub fn is_optional_model(&self) -> bool {
        self.optional
            && self.chosen_patterns.is_empty()
            && matches!(&self.source, Source::Model(model) if matches!(model.at, ModelAt::Alias(_) | ModelAt::Version(0)))
    }

    /// The words in a task's warning about a streamed input. Before state version 7, they are a
    /// result's only record of the change.
    pub const CHANGE_WARNING: &str = runyard_types::FrozenText::InputModified.as_str();

    /// What to do if the files that parameters choose have no data.
    pub const NO_DATA_REMEDY: &str = "check the run's parameters, start a new run when the data has \
        arrived, or give the input `optional: true`";

    /// Returns where the input of this `name` is in the working directory.
    pub fn place(&self, name: &Name) -> String {
        self.at.clone().unwrap_or_else(|| format!("inputs/{name}"))
    }

    /// Creates an input that takes all of `source`, without checks, at the default path.
    pub fn new(source: Source) -> Self {
        Self {
            source,
            at: None,
            include: Vec::new(),
            checks: Vec::new(),
            connection: None,
            rows: None,
            optional: false,
            streamed: false,
            uses_symlinks: false,
            chosen_patterns: Vec::new(),
        }
    }

    /// Returns whether the stage reads objects that can change while it runs. A hub commit cannot.
    pub fn is_streamed_from_bucket(&self) -> bool {
        self.streamed && !matches!(self.source, Source::Remote(RemoteSource::HuggingFace { .. }))
    }

    /// Returns what the input's `drift` checks compare it with, sorted and without duplicates.
    pub fn drift_baselines(&self) -> BTreeSet<&DriftBaseline> {
        self.checks.iter().filter_map(|check| check.drift.as_ref()?.against.as_ref()).collect()
    }

    /// Returns the name of the secret that holds a setting of the source, such as `HF_TOKEN`.
    pub fn secret_for(&self, variable: &str) -> String {
        match &self.connection {
            Some(connection) => format!("{connection}_{variable}"),
            None => variable.to_owned(),
        }
    }
}

/// Selects the workers whose files make up a gang's output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Collect {
    /// Only worker 0.
    #[default]
    First,
    /// All workers. Two files with the same name are an error.
    All,
    /// All workers that have the output. Of two files with the same name, the earlier worker's counts.
    /// For a checkpoint: worker 0's training state, and the outputs of all workers.
    Merged,
}

/// An output of a stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Output {
    /// The output's path, relative to the workspace and without a trailing `/`.
    pub path: String,
    /// The output's `type:`, `files` by default. `model` and `dataset` are displayed as such.
    pub kind: String,
    /// The workers of a gang whose files make up the output.
    #[serde(default)]
    pub from: Collect,
    /// Patterns for files that are not stored, in `.gitignore` syntax and relative to `path`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// Whether it also has the other files that the stage writes in the folder of `path`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_folder: bool,
    /// The dataset or model of which the output becomes the next version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub register: Option<RegisterAs>,
    /// The name under which the stage logs the output with MLflow's `log_model`. `path` is then
    /// `logged-model:NAME`, which only identifies the output.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logged_model: Option<String>,
    /// The deployment to whose captured dataset the output's rows are added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictions: Option<DeploymentName>,
    /// Whether those rows replace earlier ones with their key and time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces: bool,
    /// Whether the other earlier rows of their time are removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prunes: bool,
}

impl Output {
    /// Creates an output that keeps the files at `path`.
    pub fn files(path: &str) -> Self {
        Self {
            path: path.to_owned(),
            kind: "files".to_owned(),
            from: Collect::First,
            exclude: Vec::new(),
            takes_folder: false,
            register: None,
            logged_model: None,
            predictions: None,
            replaces: false,
            prunes: false,
        }
    }
}
