//! Registered models, their versions and aliases.

use std::collections::BTreeMap;

use runyard_types::{AliasName, Digest, ModelName, ProjectName, TaskKey, TimestampMs};
use serde::{Deserialize, Serialize};

/// A registered model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Model {
    pub project: ProjectName,
    pub name: ModelName,
    /// The versions, with version n at index n - 1. Versions are never removed.
    pub versions: Vec<ModelVersion>,
    pub aliases: BTreeMap<AliasName, Alias>,
}

impl Model {
    /// Returns the version with this number.
    pub fn version(&self, number: u64) -> Option<&ModelVersion> {
        self.versions.get(usize::try_from(number.checked_sub(1)?).ok()?)
    }
}

/// A numbered model artifact with its lineage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelVersion {
    pub number: u64,
    pub root: Digest,
    /// The task that produced the artifact.
    pub task: TaskKey,
    /// The gate that promoted the version.
    pub gate: Option<TaskKey>,
    pub gate_record: Option<Digest>,
    pub approver: Option<String>,
    pub created_at: TimestampMs,
    /// The Git commit of the run's code, or empty if unknown.
    #[serde(default)]
    pub commit: String,
    pub status: VersionStatus,
    /// The hyperparameter values of the trial that produced the artifact. Empty unless a sweep did.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tuned_params: BTreeMap<String, String>,
}

/// The deployment status of a model version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VersionStatus {
    Registered,
    /// Has served all of a deployment's traffic.
    Served,
    RolledBack,
}

impl VersionStatus {
    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Registered => "registered",
            Self::Served => "served",
            Self::RolledBack => "rolled_back",
        }
    }
}

/// A movable pointer to a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alias {
    pub version: u64,
    /// Whether the alias can be moved only by its gate, by a rollback to a version that has served,
    /// or by an override with a reason.
    pub protected: bool,
    /// The most recent moves, oldest first. The events record the full history.
    pub moves: Vec<AliasMove>,
    /// The log index of the last move. It only increases, even if the alias is removed and
    /// recreated. 0 stands for a missing alias, so an alias stored before this field existed has 1.
    #[serde(default = "uncounted")]
    pub revision: u64,
}

impl Alias {
    /// Moves the alias in the log entry `index`. Earlier moves are discarded unless `keeps_moves`
    /// is set.
    pub(crate) fn make(&mut self, moved: AliasMove, index: u64, keeps_moves: bool) {
        (self.version, self.revision) = (moved.version, index);
        if !keeps_moves {
            self.moves.clear();
        }
        self.moves.push(moved);
    }
}

fn uncounted() -> u64 {
    1
}

/// One move of an alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasMove {
    pub version: u64,
    pub at: TimestampMs,
    /// A description of the user, gate or rollback that moved the alias.
    pub by: String,
    /// Whether a user moved the alias, rather than a gate or a rollback. Deployments that track the
    /// alias should then follow it.
    #[serde(default)]
    pub by_hand: bool,
}
