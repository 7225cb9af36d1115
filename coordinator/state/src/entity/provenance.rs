//! The links between runs and registered versions: what a run reads, what it registers, and what a
//! version was made from.

use std::fmt;

use runyard_pipeline_model::RegisterAs;
use runyard_types::{AttemptKey, DatasetName, Digest, ModelName, RunName, StageName};
use serde::{Deserialize, Serialize};

use super::{DatasetVersion, ModelVersion, Selection};

/// Data that a registered version was made from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ancestor {
    Dataset {
        name: DatasetName,
        version: u64,
    },
    Model {
        name: ModelName,
        version: u64,
    },
    /// An `s3://`, `https://` or `hf://` input, with what identified its content, and the tree that
    /// was fetched. Also a `mount:` input, whose `pin` is its fingerprint, or empty if that is
    /// uncertain.
    Remote {
        source: String,
        pin: String,
        root: Option<Digest>,
    },
    /// A `file:` input.
    File {
        path: String,
        root: Digest,
    },
    /// The checkpoint of an earlier run from which the training resumed. It stands in for the data
    /// in `trained_on`, which the version therefore does not keep.
    Checkpoint {
        attempt: AttemptKey,
        step: String,
        /// Tells apart the checkpoints that an attempt saved under one name.
        pin: String,
        trained_on: Vec<Ancestor>,
    },
    /// The rows that an input's `rows:` took from a version, which is listed beside it.
    Selection(Box<Selection>),
    /// A stage of an earlier run, whose results `--reuse` or `from-run:` took. Its data is listed beside it.
    Reused {
        run: RunName,
        stage: StageName,
        /// The commit of that run, or empty.
        commit: String,
        /// Whether the later stage would have done the same work, so that no person has to approve.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_same_work: bool,
    },
}

impl fmt::Display for Ancestor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dataset { name, version } => write!(f, "dataset://{name}@{version}"),
            Self::Model { name, version } => write!(f, "model://{name}@{version}"),
            Self::Remote { source, pin, .. } if pin.is_empty() => f.write_str(source),
            Self::Remote { source, pin, .. } => write!(f, "{source} ({pin})"),
            Self::File { path, root } => write!(f, "file:{path} ({})", root.short()),
            Self::Selection(selection) => selection.fmt(f),
            Self::Reused { run, stage, .. } => write!(f, "reused:{run}/{stage}"),
            Self::Checkpoint { attempt, step, pin, .. } => {
                write!(f, "checkpoint:{attempt}/{step} ({pin})")
            }
        }
    }
}

/// The version that a `dataset://` or `model://` input of a run stands for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinnedVersion {
    pub number: u64,
    pub root: Digest,
    /// The bucket or mount of data that is not in the blob store ([`DatasetVersion::in_place`]).
    pub in_place: Option<String>,
}

impl From<&DatasetVersion> for PinnedVersion {
    fn from(version: &DatasetVersion) -> Self {
        Self { number: version.number, root: version.root, in_place: version.in_place.clone() }
    }
}

impl From<&ModelVersion> for PinnedVersion {
    fn from(version: &ModelVersion) -> Self {
        Self { number: version.number, root: version.root, in_place: None }
    }
}

/// What became of an output with `register:`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub target: RegisterAs,
    pub outcome: RegistrationOutcome,
}

/// Whether an output became a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistrationOutcome {
    Added(u64),
    /// The latest version already had this content.
    Unchanged(u64),
    /// Nothing was registered, for this reason.
    Skipped(String),
    /// A version was added, but the latest is still that of the run which `newer` describes.
    Outdated {
        version: u64,
        newer: String,
    },
}

impl Registration {
    /// Returns the version that holds the output, unless it was skipped.
    pub fn version(&self) -> Option<Ancestor> {
        let (RegistrationOutcome::Added(version)
        | RegistrationOutcome::Unchanged(version)
        | RegistrationOutcome::Outdated { version, .. }) = self.outcome
        else {
            return None;
        };

        Some(match self.target.clone() {
            RegisterAs::Dataset(name) => Ancestor::Dataset { name, version },
            RegisterAs::Model(name) => Ancestor::Model { name, version },
        })
    }
}

impl fmt::Display for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = match &self.target {
            RegisterAs::Dataset(name) => format!("dataset://{name}"),
            RegisterAs::Model(name) => format!("model://{name}"),
        };

        match &self.outcome {
            RegistrationOutcome::Added(number) => write!(f, "registered as {target}@{number}"),
            RegistrationOutcome::Unchanged(number) => write!(f, "same as {target}@{number}"),
            RegistrationOutcome::Outdated { version, newer } => {
                write!(f, "registered as {target}@{version}, but the latest is that of {newer}")
            }
            RegistrationOutcome::Skipped(reason) => {
                write!(f, "not registered as {target}: {reason}")
            }
        }
    }
}
