//! The commands that record what MLflow clients have done.

use runyard_types::{AttemptKey, Digest, ModelName, ProjectName};
use serde::{Deserialize, Serialize};

use crate::entity::{DraftChange, RegistryRead};

/// Replaces the root of a project's tracking data with `to`, if it still is `from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTrackingRoot {
    pub project: ProjectName,
    pub from: Option<Digest>,
    pub to: Digest,
}

/// Records one thing that a live attempt did with the model registry through MLflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRegistryUse {
    pub attempt: AttemptKey,
    pub action: RegistryAction,
}

/// What an attempt did with the model registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegistryAction {
    Read(RegistryRead),
    /// It made a read that is too large to record.
    UnrecordedRead,
    /// It changes the model. If it has registered a version, that is given too.
    Change(ModelName, Option<u64>),
    /// It asked for a change that only its run may see.
    Draft(ModelName, DraftChange),
    /// It was refused a move of an alias.
    Refusal,
}
