//! Commands that submit, cancel and retry runs, and resolve their tasks.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline_model::Pipeline;
use runyard_types::{Cause, Digest, Name, ProjectName, RunName, StageName, TaskKey, Uid};
use serde::{Deserialize, Serialize};

use super::DataTriggerChange;
use crate::compact_types::is_default;
use crate::entity::{GitInfo, PinnedVersion, ReleasedStage, ResolvedInput, RunPolicy, TaskResult};

/// Identifies a submission that may arrive more than once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdempotencyKey {
    pub principal: String,
    pub key: Uid,
    /// The digest of the request. Reusing the key for a different request is a conflict.
    pub request: Digest,
}

/// Submits a pipeline for execution as a new run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SubmitRun {
    pub project: ProjectName,
    pub idempotency: IdempotencyKey,
    pub pipeline: Pipeline,
    pub params: BTreeMap<String, String>,
    /// The root of the code snapshot in the blob store.
    pub code_root: Option<Digest>,
    /// The roots of the `file:` inputs, by path.
    pub files: BTreeMap<String, Digest>,
    /// For each parameter that other stages reference, the stages whose own code reads it.
    #[serde(rename = "readers", default)]
    pub param_readers: BTreeMap<Name, BTreeSet<StageName>>,
    pub git: GitInfo,
    pub no_cache: bool,
    pub priority: i32,
    /// The archived run that this run resubmits, if any.
    #[serde(rename = "again", default, skip_serializing_if = "Option::is_none")]
    pub resubmits: Option<RunName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: RunPolicy,
    /// The versions that the proposer chose for `dataset://` and `model://` inputs, by source.
    /// `apply` checks them and pins the other inputs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub pinned: BTreeMap<String, PinnedVersion>,
    /// What the submission does to the data triggers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_trigger: Option<DataTriggerChange>,
}

/// Cancels a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelRun {
    pub project: ProjectName,
    pub run: RunName,
    pub reason: String,
    pub principal: String,
}

/// Changes the title and tags of a run, which may be archived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelRun {
    pub project: ProjectName,
    pub run: RunName,
    pub change: RunLabelChange,
}

/// A change to a run's title and tags.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunLabelChange {
    /// `None` keeps the title.
    pub title: Option<String>,
    /// `None` removes a tag.
    pub tags: BTreeMap<String, Option<String>>,
}

/// Reruns the tasks of a finished run that did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryRun {
    pub project: ProjectName,
    pub run: RunName,
    /// If set, only this stage and the stages that depend on it are retried.
    pub stage: Option<StageName>,
    pub principal: String,
}

/// Approves or rejects a stage that waits for approval. The proposer checks the user's role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecideStage {
    pub project: ProjectName,
    pub run: RunName,
    pub stage: StageName,
    pub approve: bool,
    pub principal: String,
    pub reason: String,
}

/// Records the resolver's decisions for waiting tasks whose dependencies have finished.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ResolveTasks {
    pub items: Vec<(TaskKey, Resolution)>,
}

/// The resolver's decision for a waiting task.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "it is held only until its command is applied")]
pub enum Resolution {
    /// Queue the task, because it must run.
    Queue {
        /// The key of the task's result in the stage cache.
        content_key: Option<Digest>,
        inputs: Vec<ResolvedInput>,
        /// The stage's environment variables, with `${{ }}` expressions expanded.
        env: BTreeMap<String, String>,
        /// Why the cache has no result to restore.
        reason: String,
    },
    /// Restore the result of an equivalent earlier task from the cache.
    Restore {
        content_key: Digest,
        inputs: Vec<ResolvedInput>,
        result: TaskResult,
        reason: String,
    },
    /// Start a gate, deploy or sweep task, which the leader executes itself.
    Begin {
        inputs: Vec<ResolvedInput>,
    },
    Skip {
        reason: String,
    },
    Fail {
        cause: Cause,
        reason: String,
    },
    /// Ask for the approval of the task's stage. The task keeps waiting, and is resolved again once
    /// the stage is approved. Only a run submitted at state version 4 has such a stage.
    RequestApproval,
    /// Let a deploy stage begin without its approval, because neither it nor a later stage is expected
    /// to change anything. The task keeps waiting, and is resolved again. The first of these stages
    /// that would change something after all asks for the approval.
    WaiveApproval,
    /// Replace the only task of a stage with `for-each` by a waiting task for each shard. Without a
    /// shard, the stage succeeds.
    Expand {
        /// The input that was split.
        input: Box<ResolvedInput>,
        /// The name and the root of each shard.
        shards: Vec<(String, Digest)>,
    },
}

/// Adds a task that runs a run's evaluation stage on another model, for comparison in its gate. A
/// stage with a matrix gets one task for each point.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AddReferenceTask {
    pub project: ProjectName,
    pub run: RunName,
    /// The evaluation stage whose definition is used.
    pub stage: StageName,
    /// The name of the added stage, for example `eval.champion`.
    pub name: StageName,
    /// The name of the input that is replaced with `root`.
    pub input: String,
    /// The other model's root in the blob store.
    pub root: Digest,
    /// The other model's own evaluation, if that runs in place of `stage`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub released: Option<Box<ReleasedStage>>,
}

/// Ends a gate or deploy task that the leader cannot execute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailTask {
    pub task: TaskKey,
    pub cause: Cause,
    pub reason: String,
}
