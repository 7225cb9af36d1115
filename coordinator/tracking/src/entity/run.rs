//! MLflow runs, with their inputs and outputs.

use std::collections::BTreeMap;

use runyard_types::{AttemptKey, RunName, TaskKey, Uid};
use serde::{Deserialize, Serialize};

use super::MetricPoint;

/// The tag that mirrors a run's name.
pub const RUN_NAME_TAG: &str = "mlflow.runName";
/// The tag with the ID of a nested run's parent.
pub const PARENT_RUN_TAG: &str = "mlflow.parentRunId";
/// The tag in which MLflow 2 lists a run's models.
pub const MODEL_HISTORY_TAG: &str = "mlflow.log-model.history";
/// The most attempts that a run remembers as having resumed it.
const CONTINUATIONS_MAX: usize = 256;

/// The attempt of a stage that writes, or that created an entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageOrigin {
    pub attempt: AttemptKey,
    /// The unique ID of the attempt's pipeline run.
    pub run_uid: Uid,
}

/// An MLflow run, as opposed to a run of a pipeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrackedRun {
    /// 32 hexadecimal digits.
    pub id: String,
    pub experiment_id: String,
    pub name: String,
    pub user: String,
    /// The attempt that created it, or `None` if a user did.
    pub origin: Option<StageOrigin>,
    /// The attempt that started or resumed it, while that attempt's end can change its status. That
    /// is while it runs, and after the attempt has finished it, until the attempt starts another.
    pub running_in: Option<AttemptKey>,
    /// The newest attempts that resumed it, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub continued_by: Vec<AttemptKey>,
    /// The artifact directories in which stages logged MLflow 2's models, each with its attempt.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub model_dirs: BTreeMap<String, AttemptKey>,
    pub status: TrackedRunStatus,
    pub start_ms: i64,
    pub end_ms: Option<i64>,
    pub deleted_ms: Option<i64>,
    pub artifact_uri: String,
    pub params: BTreeMap<String, String>,
    pub tags: BTreeMap<String, String>,
    /// The last value of each metric.
    pub metrics: BTreeMap<String, MetricPoint>,
    pub dataset_inputs: Vec<DatasetInput>,
    /// The IDs of the logged models that it used.
    pub model_inputs: Vec<String>,
    pub model_outputs: Vec<ModelOutput>,
}

impl TrackedRun {
    pub fn is_deleted(&self) -> bool {
        self.deleted_ms.is_some()
    }

    /// Returns the ID of a nested run's parent.
    pub fn parent_id(&self) -> Option<&str> {
        self.tags.get(PARENT_RUN_TAG).map(String::as_str)
    }

    /// Returns the attempt that created it.
    pub fn attempt(&self) -> Option<&AttemptKey> {
        self.origin.as_ref().map(|origin| &origin.attempt)
    }

    /// Returns the task that created it.
    pub fn task(&self) -> Option<&TaskKey> {
        self.attempt().map(|attempt| &attempt.task)
    }

    /// Returns the attempt that created it, and those that resumed it.
    pub fn attempts(&self) -> impl Iterator<Item = &AttemptKey> {
        self.attempt().into_iter().chain(&self.continued_by)
    }

    /// Returns whether an attempt of `task` created or resumed it.
    pub fn is_used_by(&self, task: &TaskKey) -> bool {
        self.attempts().any(|attempt| attempt.task == *task)
    }

    /// Returns the pipeline run that created it.
    pub fn pipeline_run(&self) -> Option<&RunName> {
        self.task()?.run()
    }

    /// Sets a tag, and the name if the tag mirrors it.
    pub(crate) fn set_tag(&mut self, key: String, value: String) {
        if key == RUN_NAME_TAG {
            if value.is_empty() {
                return;
            }
            self.name.clone_from(&value);
        }
        self.tags.insert(key, value);
    }

    pub(crate) fn record_continuation(&mut self, attempt: &AttemptKey) {
        if self.attempts().any(|known| known == attempt) {
            return;
        }
        if self.continued_by.len() >= CONTINUATIONS_MAX {
            self.continued_by.remove(0);
        }
        self.continued_by.push(attempt.clone());
    }

    pub(crate) fn record_point(&mut self, key: &str, point: MetricPoint) {
        match self.metrics.get_mut(key) {
            Some(last) if point.supersedes(last) => *last = point,
            Some(_) => {}
            None => _ = self.metrics.insert(key.to_owned(), point),
        }
    }
}

/// The status of an MLflow run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrackedRunStatus {
    Running,
    Scheduled,
    Finished,
    Failed,
    Killed,
}

impl TrackedRunStatus {
    /// Returns the name in MLflow's protocol, such as `RUNNING`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "RUNNING",
            Self::Scheduled => "SCHEDULED",
            Self::Finished => "FINISHED",
            Self::Failed => "FAILED",
            Self::Killed => "KILLED",
        }
    }

    /// Parses the result of [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        let statuses = [Self::Running, Self::Scheduled, Self::Finished, Self::Failed, Self::Killed];
        statuses.into_iter().find(|status| status.as_str() == text)
    }
}

/// A dataset that a run used. Its name and digest identify it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetInput {
    pub name: String,
    pub digest: String,
    pub source_type: String,
    pub source: String,
    pub schema: Option<String>,
    pub profile: Option<String>,
    pub tags: BTreeMap<String, String>,
}

/// A logged model that a run produced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelOutput {
    pub model_id: String,
    pub step: i64,
}
