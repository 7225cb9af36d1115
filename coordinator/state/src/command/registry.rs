//! Commands for datasets, added models and data triggers.

use std::collections::BTreeMap;

use runyard_pipeline_model::Notify;
use runyard_types::{
    AliasName, DatasetName, Digest, ModelName, PipelineName, ProjectName, TaskKey,
};
use serde::{Deserialize, Serialize};

pub use crate::entity::ModelNotes;
use crate::entity::{
    DataTriggerKey, OutputRoot, RepositoryRef, SubmittedFile, TriggerDeclaration, TriggerOwner,
};

/// A stored tree with its size, which the proposer has measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionContent {
    pub root: Digest,
    pub bytes: u64,
    pub files: u64,
}

impl From<&OutputRoot> for VersionContent {
    fn from(output: &OutputRoot) -> Self {
        Self { root: output.root, bytes: output.bytes, files: output.files }
    }
}

/// Adds the next version of a dataset, unless the latest version has the same content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddDatasetVersion {
    pub project: ProjectName,
    pub dataset: DatasetName,
    pub content: VersionContent,
    /// Where the data lies if it is not copied into the blob store: `s3://…` or `mount:/…`.
    pub in_place: Option<String>,
    /// The version that the content was made from, which must still be the latest. 0 stands for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base: Option<u64>,
    pub message: String,
    pub principal: String,
}

/// Creates, moves or removes a dataset's alias.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDatasetAlias {
    pub project: ProjectName,
    pub dataset: DatasetName,
    pub alias: AliasName,
    /// The version to point to, or `None` to remove the alias.
    pub version: Option<u64>,
    pub principal: String,
}

/// Removes one version of a dataset, or all of them. As `EraseDataset`, it also removes versions that
/// others were made from, and no run keeps their files afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveDataset {
    pub project: ProjectName,
    pub dataset: DatasetName,
    /// `None` removes all versions.
    pub version: Option<u64>,
    pub principal: String,
}

/// Registers a model that is no task's output, unless the latest version has the same content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddModelVersion {
    pub project: ProjectName,
    pub model: ModelName,
    pub content: VersionContent,
    /// Where the model came from: a path, `hf://…@COMMIT` or an MLflow URI.
    pub source: String,
    pub notes: ModelNotes,
    /// An alias to point to the version. If it may not move, nothing is added.
    pub alias: Option<AliasName>,
    pub principal: String,
    /// The running task that registers the version through MLflow. Its run must be allowed to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<TaskKey>,
}

/// Changes a model version's description and tags.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateModelVersion {
    pub project: ProjectName,
    pub model: ModelName,
    pub version: u64,
    pub notes: ModelNotes,
    pub principal: String,
}

/// What a submission does to the data triggers, together with creating its run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataTriggerChange {
    /// From now on, a change of the watched data submits this file again.
    Declare(TriggerDeclaration, SubmittedFile),
    /// The pipeline no longer has a data trigger.
    Withdraw,
    /// The run is for this trigger's pending firing, which is in the run's policy.
    Fire(TriggerOwner),
}

/// Replaces a repository's data triggers with those of its default branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRepositoryTriggers {
    pub repository: RepositoryRef,
    /// The declarations by pipeline file.
    pub files: BTreeMap<String, TriggerDeclaration>,
}

/// Records why a pending firing, which is one change of a trigger's watched data, starts no run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefuseFiring {
    pub trigger: DataTriggerKey,
    /// The firing's number.
    pub firing: u64,
    pub reason: String,
    /// Whether the firing stays pending, because the obstacle may go away.
    pub is_temporary: bool,
    /// Set if a submitted pipeline's trigger is blocked by a fault: the webhooks to tell. A
    /// repository's poll reports its own triggers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert: Option<Vec<Notify>>,
}

/// Records how many new rows the version of a pending firing has, for a trigger's `min-new-rows`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountNewRows {
    pub trigger: DataTriggerKey,
    /// The firing's number.
    pub firing: u64,
    /// The version that was counted. The firing may have moved on to a newer one.
    pub version: u64,
    /// An error refuses the firing.
    pub new_rows: Result<u64, String>,
    /// The webhooks to tell of an error.
    pub alert: Option<Vec<Notify>>,
}

impl CountNewRows {
    /// Returns why the labels of a dataset that is not captured cannot be counted.
    pub fn no_labels_reason(dataset: &DatasetName) -> String {
        format!(
            "`min-new-labels` needs a dataset that a deployment captures, and `{dataset}` is an ordinary \
             one; use `min-new-rows`"
        )
    }
}

/// Removes the data trigger of a submitted pipeline at a user's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveDataTrigger {
    pub project: ProjectName,
    pub pipeline: PipelineName,
    pub principal: String,
}

/// Removes a model version that nothing can use any more. Its lineage remains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveModelVersion {
    pub project: ProjectName,
    pub model: ModelName,
    pub version: u64,
    pub principal: String,
}
