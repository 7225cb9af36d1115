//! A reference to an object in the blob store, with its owner and lifetime.

use std::fmt;

use runyard_types::{
    DatasetName, DeploymentName, Digest, ModelName, PipelineName, ProjectName, RunName, TaskKey,
};

use crate::blob_lifetime::BlobLifetime;
use crate::entity::KeptKind;

/// A reference from the state to an object in the blob store.
#[derive(Debug, Clone, Copy)]
pub struct BlobRef<'a> {
    pub project: &'a ProjectName,
    pub digest: Digest,
    pub shape: BlobShape,
    pub owner: BlobOwner<'a>,
    pub part: BlobPart<'a>,
    pub kind: StorageKind,
    pub lifetime: BlobLifetime<'a>,
}

impl<'a> BlobRef<'a> {
    /// Creates a reference to the tree that is the owner's content and lasts as long as it does.
    pub(crate) fn new(
        project: &'a ProjectName,
        owner: BlobOwner<'a>,
        kind: StorageKind,
        digest: Digest,
    ) -> Self {
        Self {
            project,
            digest,
            shape: BlobShape::Tree,
            owner,
            part: BlobPart::Content,
            kind,
            lifetime: BlobLifetime::WithOwner,
        }
    }

    pub(crate) fn with_lifetime(self, lifetime: BlobLifetime<'a>) -> Self {
        let is_provenance = matches!(lifetime, BlobLifetime::WithVersion(_));
        Self {
            lifetime,
            kind: if is_provenance { StorageKind::Provenance } else { self.kind },
            ..self
        }
    }

    /// Returns whether the reference no longer keeps its object.
    pub fn is_expired(&self) -> bool {
        matches!(self.lifetime, BlobLifetime::Expired(_))
    }
}

/// Names the object for users, such as `output model of task digits-42/train`.
impl fmt::Display for BlobRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = self.owner;
        match self.part {
            BlobPart::Content => owner.fmt(f),
            BlobPart::Sibling(seed) => write!(f, "seed {seed} of {owner}"),
            BlobPart::Code => write!(f, "code of {owner}"),
            BlobPart::File(path) => write!(f, "file:{path} of {owner}"),
            BlobPart::Input(name) => write!(f, "input {name} of {owner}"),
            BlobPart::Output(name) => write!(f, "output {name} of {owner}"),
            BlobPart::LoggedModel(name) => write!(f, "logged model {name:?} of {owner}"),
            BlobPart::ReplayDetails => write!(f, "replay report of {owner}"),
            BlobPart::LiveReport => write!(f, "live report of {owner}"),
            BlobPart::TrainingSummary => write!(f, "summary of the training data of {owner}"),
            BlobPart::GateRecord => write!(f, "gate decision of {owner}"),
            BlobPart::Checkpoint(step) => write!(f, "checkpoint {step} of {owner}"),
            BlobPart::Kept { kind: KeptKind::Partial, name, attempt, rank } => {
                write!(f, "partial output {name} of {owner}.{attempt}:{rank}")
            }
            BlobPart::Kept { kind: KeptKind::Changes, attempt, rank, .. } => {
                write!(f, "changed files of {owner}.{attempt}:{rank}")
            }
            BlobPart::Kept { kind: KeptKind::Wandb, attempt, rank, .. } => {
                write!(f, "W&B runs of {owner}.{attempt}:{rank}")
            }
            BlobPart::Kept { kind: KeptKind::Tensorboard, attempt, rank, .. } => {
                write!(f, "TensorBoard files of {owner}.{attempt}:{rank}")
            }
            BlobPart::Kept { kind: KeptKind::Undeclared, attempt, rank, .. } => {
                write!(f, "undeclared files of {owner}.{attempt}:{rank}")
            }
            BlobPart::Log { attempt, rank } => write!(f, "log of {owner}.{attempt}:{rank}"),
            BlobPart::Metrics { attempt, rank } => write!(f, "metrics of {owner}.{attempt}:{rank}"),
        }
    }
}

/// How a referenced object is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BlobShape {
    /// The root of a tree.
    Tree,
    /// A single blob.
    Blob,
    /// A blob that lists the segments of a log or metrics stream.
    Manifest,
}

/// The entity that holds a blob reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobOwner<'a> {
    Run(&'a RunName),
    Task(&'a TaskKey),
    /// A version of a model.
    Model(&'a ModelName, u64),
    /// A version of a dataset.
    Dataset(&'a DatasetName, u64),
    /// The traffic that has yet to become rows or labels of a dataset.
    Capture(&'a DatasetName),
    /// A revision of a deployment.
    Deployment(&'a DeploymentName, u32),
    /// The data trigger of a submitted pipeline.
    Trigger(&'a PipelineName),
    Archive,
    /// What MLflow clients have logged to the project.
    Tracking,
}

impl fmt::Display for BlobOwner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(run) => write!(f, "run {run}"),
            Self::Task(task) => write!(f, "task {task}"),
            Self::Model(model, version) => write!(f, "model {model}@{version}"),
            Self::Dataset(dataset, version) => write!(f, "dataset {dataset}@{version}"),
            Self::Deployment(deployment, revision) => {
                write!(f, "deployment {deployment}@{revision}")
            }
            Self::Capture(dataset) => write!(f, "the pending traffic of dataset {dataset}"),
            Self::Trigger(pipeline) => write!(f, "the data trigger of {pipeline}"),
            Self::Archive => f.write_str("the archive"),
            Self::Tracking => f.write_str("the MLflow tracking data"),
        }
    }
}

/// What an object is to its owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobPart<'a> {
    /// The files of a version, the model of a revision, or the archive's log.
    Content,
    /// The model of a version's further seed.
    Sibling(u32),
    /// The failures and changed answers of a revision's replay.
    ReplayDetails,
    Code,
    File(&'a str),
    Input(&'a str),
    Output(&'a str),
    LoggedModel(&'a str),
    GateRecord,
    LiveReport,
    TrainingSummary,
    Checkpoint(&'a str),
    Kept {
        kind: KeptKind,
        name: &'a str,
        attempt: u32,
        rank: u32,
    },
    Log {
        attempt: u32,
        rank: u32,
    },
    Metrics {
        attempt: u32,
        rank: u32,
    },
}

/// The heading under which stored bytes are counted. Shared bytes count for the first kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StorageKind {
    Models,
    Datasets,
    Deployments,
    /// The code, inputs and upstream outputs from which versions were made.
    Provenance,
    /// Code snapshots and `file:` inputs.
    Code,
    Outputs,
    Checkpoints,
    /// What unsuccessful attempts left at the paths of their outputs.
    Partial,
    Logs,
    /// What MLflow clients have logged.
    Tracking,
    /// The archive and gate decisions.
    History,
    /// Agent binaries.
    Binaries,
    Cache,
    Backups,
}

impl StorageKind {
    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Models => "models",
            Self::Datasets => "datasets",
            Self::Deployments => "deployments",
            Self::Provenance => "provenance",
            Self::Code => "code",
            Self::Outputs => "outputs",
            Self::Checkpoints => "checkpoints",
            Self::Partial => "partial",
            Self::Logs => "logs",
            Self::Tracking => "tracking",
            Self::History => "history",
            Self::Binaries => "binaries",
            Self::Cache => "cache",
            Self::Backups => "backups",
        }
    }
}
