//! Models: gates, aliases and what serves them.

use runyard_pipeline::Inconclusive;
use runyard_types::{AliasName, DeploymentName, Digest, ModelName, ProjectName, TaskKey};
use serde::{Deserialize, Serialize};

use crate::entity::{GateVerdict, RevisionSpec};

/// The verdict of a gate, computed by the leader's child process.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DecideGate {
    pub task: TaskKey,
    pub verdict: GateVerdict,
    pub record: Digest,
    pub summary: String,
    /// What happens to an inconclusive verdict.
    pub inconclusive: Inconclusive,
    pub promote: Option<Promotion>,
    /// The model that the candidate was compared with, if there was one: a verdict against another than the one
    /// that stands there when it arrives is worth nothing.
    #[serde(default)]
    pub champion: Option<Digest>,
}

/// What a passed gate moves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub model: ModelName,
    pub alias: AliasName,
    /// The task whose output is promoted.
    pub from: TaskKey,
    pub root: Digest,
}

/// An approver's answer to a gate that asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveGate {
    pub task: TaskKey,
    pub approve: bool,
    pub principal: String,
    pub reason: String,
    /// What an approval moves.
    pub promote: Option<Promotion>,
}

/// Moves, makes or removes an alias by hand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAlias {
    pub project: ProjectName,
    pub model: ModelName,
    pub alias: AliasName,
    /// `None` removes it.
    pub version: Option<u64>,
    pub principal: String,
    /// An admin's reason to move a protected alias.
    pub override_reason: Option<String>,
    /// Refused where the alias is at another revision; 0 is that of one that is not there.
    #[serde(default)]
    pub expected_revision: Option<u64>,
}

/// Makes a new revision of a deployment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deploy {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub spec: RevisionSpec,
    /// The deploy stage that asks for it.
    pub task: Option<TaskKey>,
}

/// The leader moves a revision on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceRevision {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    pub to: RevisionStep,
    /// Why, where the step does not say it; empty otherwise.
    #[serde(default)]
    pub reason: String,
}

/// A step that the leader may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionStep {
    Canary,
    Serving,
    /// A warm revision's time is over, or its room is wanted.
    Retire,
    /// There is no room for it beside the one that serves: that is stopped first, and started anew if this one fails.
    MakeRoom,
}

/// A gateway's word on a revision. It only ever goes back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReportRevision {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    pub what: RevisionOutcome,
    pub requests: u64,
    pub errors: u64,
}

/// What a gateway saw of a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionOutcome {
    /// Counters only.
    Counted,
    /// Did not become ready in time.
    Failed { reason: String },
    /// The watch crossed its bound; the gateway has gone back already.
    RolledBack { reason: String, affected: u64 },
}

/// A person's wish to go back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    /// The revision to go back to; the one that served before, if none is named.
    pub to: Option<u32>,
    pub principal: String,
    pub reason: String,
}

/// Takes a deployment out of service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveDeployment {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub principal: String,
}
