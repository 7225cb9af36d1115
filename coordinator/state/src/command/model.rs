//! Commands for gates, model aliases and deployments.

use runyard_pipeline_model::Inconclusive;
use runyard_types::{AliasName, DeploymentName, Digest, ModelName, ProjectName, TaskKey};
use serde::{Deserialize, Serialize};

use crate::entity::{
    GateVerdict, JudgedEvaluation, Objection, ReleaseSources, RevisionRef, RevisionSpec,
    VerdictBasis,
};

/// Records a gate's verdict, which a child process of the leader computed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DecideGate {
    pub task: TaskKey,
    pub verdict: GateVerdict,
    /// The blob that contains the decision record.
    pub record: Digest,
    pub summary: String,
    /// How to handle an inconclusive verdict.
    pub inconclusive: Inconclusive,
    pub promote: Option<Promotion>,
    /// The model that the candidate was compared with, if any. The verdict is rejected if the
    /// champion has changed by the time it is applied.
    #[serde(default)]
    pub champion: Option<Digest>,
    /// Fingerprints of what the model and its servers were made from: files, settings, parameters,
    /// inputs and images. A rollback blocks later releases by these. `None` before state version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<ReleaseSources>,
    /// How the run's pull request changes the gate's test, if an operator must accept that. `None`
    /// before state version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_test: Option<String>,
    /// `None` before state version 6, like the fields below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evaluation: Option<JudgedEvaluation>,
    /// The evaluation key of the champion's release, which is checked like `champion`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub champion_evaluation: Option<Digest>,
    /// Why an operator must decide whatever the verdict, such as a fall of the champion's score.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub champion_drop: Option<String>,
    /// `None` before state version 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<VerdictBasis>,
    /// One verdict for each of [`State::served_releases`](crate::State::served_releases) that was compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub served: Option<Vec<crate::entity::ServedVerdict>>,
    /// `None` before state version 8, and unless the verdict scores a model on examples with IDs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test_use: Option<crate::entity::TestUse>,
}

/// The model to register and the alias to move when a gate passes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    pub model: ModelName,
    pub alias: AliasName,
    /// The task whose output is promoted.
    pub from: TaskKey,
    /// The digest of that output's tree.
    pub root: Digest,
    /// The rolled-back revisions of this model whose server code or settings the run changes.
    ///
    /// A rollback normally blocks the same weights from being promoted or deployed again. The
    /// rollbacks of these revisions do not, because the old server may have been at fault. Only
    /// state version 4 reads this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed_servers: Vec<RevisionRef>,
}

/// Approves or refuses a gate that is waiting for an approver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveGate {
    pub task: TaskKey,
    pub approve: bool,
    pub principal: String,
    pub reason: String,
    /// The promotion to perform if the gate is approved.
    pub promote: Option<Promotion>,
}

/// Creates, moves or removes an alias at the request of a person or a stage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAlias {
    pub project: ProjectName,
    pub model: ModelName,
    pub alias: AliasName,
    /// The version to point to, or `None` to remove the alias.
    pub version: Option<u64>,
    pub principal: String,
    /// An admin's reason for moving a protected alias, or for using a model that was rolled back.
    pub override_reason: Option<String>,
    /// If set, the command is rejected unless the alias's change counter has this value. 0 means
    /// that the alias must not exist. The counter is unrelated to a deployment's revisions.
    #[serde(default)]
    pub expected_revision: Option<u64>,
    /// The running task that asks for the change through MLflow. `None` for a person.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskKey>,
}

/// Creates a new revision of a deployment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deploy {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub spec: RevisionSpec,
    /// The deploy task that requested the revision, if any.
    pub task: Option<TaskKey>,
    /// Fingerprints of what the model and its servers were made from: files, settings, parameters,
    /// inputs and images. A rollback blocks later releases by these. `None` before state version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<ReleaseSources>,
    /// The rolled-back revisions of this model whose server code or settings the run changes.
    ///
    /// A rollback normally blocks the same weights from being promoted or deployed again. The
    /// rollbacks of these revisions do not, because the old server may have been at fault. Only
    /// state version 4 reads this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changed_servers: Vec<RevisionRef>,
    /// What the leader wants a person to approve before the deploy task changes anything.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub questions: Vec<Objection>,
}

/// Advances a revision through its rollout. Proposed by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceRevision {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    pub to: RevisionStep,
    /// The reason for the step, or empty if it needs none.
    #[serde(default)]
    pub reason: String,
}

/// A rollout step that the leader may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionStep {
    Canary,
    Serving,
    /// Stop a warm revision, because its keep-warm period has ended or its capacity is needed.
    Retire,
    /// Stop the serving revision first, because there is no capacity for both. It is recreated if
    /// this revision fails.
    MakeRoom,
}

/// A gateway's report on a revision. It can fail or roll back the revision, but never advance it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReportRevision {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub revision: u32,
    #[serde(rename = "what")]
    pub outcome: RevisionOutcome,
    pub requests: u64,
    pub errors: u64,
}

/// What a gateway observed about a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevisionOutcome {
    /// Only the request and error counters are updated.
    Counted,
    /// The revision did not become ready before its timeout.
    Failed { reason: String },
    /// The gateway's monitoring crossed its threshold, and the gateway has already rolled back.
    /// `affected` counts the requests whose errors reached a client.
    RolledBack { reason: String, affected: u64 },
}

/// Rolls a deployment back at a user's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollback {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    /// The revision to roll back to, or `None` for the one that served before.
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
