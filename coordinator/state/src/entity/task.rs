//! Tasks and their results.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::states::TaskStatus;
use runyard_types::{
    Cause, Digest, DurationMs, ImageRef, Outcome, Resources, StageName, TaskKey, TimestampMs,
};
use serde::{Deserialize, Serialize};

use super::{
    Attempt, GateOutcome, MetricRungs, ObjectiveSummary, RankError, ResolvedInput, ResolvedSource,
    SweepRole,
};
use crate::compact_types::{BoxedDefault, CompactMap, DefaultRef, is_default};

/// One instance of a stage, or one replica of a revision.
///
/// Most fields of a waiting task are still empty, and there can be many such tasks. Default values
/// are therefore not serialized, and large fields are boxed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Task {
    pub key: TaskKey,
    /// The pipeline stage that defines the task. It differs from the stage in `key` if a gate added
    /// the task.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stage: Option<StageName>,
    /// Matrix label such as `seed=0,suite=ood`; empty without a matrix.
    #[serde(default, skip_serializing_if = "is_default")]
    pub label: String,
    /// The matrix values of this task, or the hyperparameter values of a trial.
    #[serde(rename = "values_in", default, skip_serializing_if = "is_default")]
    pub param_values: CompactMap,
    pub state: TaskState,
    pub resources: Resources,
    /// The number of workers per attempt, each on a different node.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nodes: u32,
    /// The network that the nodes must be on. If `None`, a gang may use any single network.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network: BoxedDefault<Option<String>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: i32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub attempts: Vec<Attempt>,
    /// The number of attempts that failed in user code. `errors` counts infrastructure errors, and
    /// each count has its own retry limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failures: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub errors: u32,
    /// The earliest time at which the task may be placed, on the state's monotonic elapsed clock.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_before: DurationMs,
    #[serde(default, skip_serializing_if = "is_default")]
    pub queued_at: Option<TimestampMs>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_at: Option<TimestampMs>,
    /// The key of the task's result in the stage cache.
    #[serde(default, skip_serializing_if = "is_default")]
    pub content_key: Option<Digest>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub inputs: Vec<ResolvedInput>,
    /// The stage's environment variables, with `${{ }}` expressions expanded.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: BoxedDefault<BTreeMap<String, String>>,
    /// The name of an input and the model to substitute for it, if a gate added this task to
    /// evaluate the champion or the anchor (a fixed reference model).
    #[serde(default, skip_serializing_if = "is_default")]
    pub variant: Option<Box<(String, Digest)>>,
    /// Whether the result was restored from the cache rather than computed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cached: bool,
    /// Why the task was restored from the cache, or why it had to run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cache_reason: BoxedDefault<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub result: BoxedDefault<TaskResult>,
    /// Why the task ended as it did, or what it is waiting for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reason: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub gate: Option<Box<GateOutcome>>,
    /// For a deploy task, the revision that it created.
    #[serde(default, skip_serializing_if = "is_default")]
    pub revision: Option<u32>,
    /// Attempts that were archived before the task itself, which happens to replicas that restart
    /// often.
    #[serde(rename = "earlier", default, skip_serializing_if = "is_default")]
    pub archived_attempts: Option<Box<ArchivedAttempts>>,
    /// Set for the tasks of a stage with `tune:`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep_role: Option<Box<SweepRole>>,
    /// The part of the `for-each` input that the task gets. `inputs` has the whole of it, for lineage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<Box<Digest>>,
}

/// Locates a task's oldest attempts in its project's archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedAttempts {
    /// The number of the last archived attempt.
    #[serde(rename = "attempts")]
    pub last_attempt: u32,
    /// The offset of the last archived attempts in the archive log. That record links to the
    /// earlier ones.
    pub offset: u64,
}

impl Task {
    /// Returns the label of the values that the task's variables depend on. All shards have the same.
    pub fn matrix_label(&self) -> &str {
        if self.shard.is_some() { "" } else { &self.label }
    }

    /// Returns the number of the newest attempt, or 0 if there has been none.
    pub fn newest_attempt_number(&self) -> u32 {
        let last_archived =
            self.archived_attempts.as_ref().map_or(0, |archived| archived.last_attempt);
        self.attempts.last().map_or(last_archived, |attempt| attempt.number)
    }

    /// Returns the attempt with this number, unless it was archived.
    pub fn attempt(&self, number: u32) -> Option<&Attempt> {
        self.attempts.get(self.position(number)?)
    }

    /// Returns the attempt that produced a cached task's result: the last word of its `cache_reason`.
    pub fn producing_attempt(&self) -> Option<runyard_types::AttemptKey> {
        if !self.cached {
            return None;
        }
        let attempt = runyard_types::FrozenText::cached_attempt(&self.cache_reason)?;
        runyard_types::AttemptKey::parse(&self.key.project, attempt).ok()
    }

    /// Returns the task's container image, pinned by digest, or `None` if the task runs as a host
    /// process.
    pub fn image(&self) -> Option<&ImageRef> {
        self.inputs.iter().find_map(|input| match &input.source {
            ResolvedSource::Image(image) => Some(image),
            ResolvedSource::Tree(_) | ResolvedSource::Mount { .. } | ResolvedSource::Git { .. } => {
                None
            }
        })
    }

    /// Returns the task's git requirements, each as its `URL@REF` and its commit.
    pub fn git_commits(&self) -> impl Iterator<Item = (&String, &String)> {
        self.inputs.iter().filter_map(|input| match &input.source {
            ResolvedSource::Git { requirement, commit } => Some((requirement, commit)),
            ResolvedSource::Tree(_) | ResolvedSource::Mount { .. } | ResolvedSource::Image(_) => {
                None
            }
        })
    }

    pub(crate) fn attempt_mut(&mut self, number: u32) -> Option<&mut Attempt> {
        let index = self.position(number)?;
        self.attempts.get_mut(index)
    }

    /// Returns the index of an attempt in `attempts`. Numbers are increasing, but may have gaps
    /// after a re-bootstrap.
    fn position(&self, number: u32) -> Option<usize> {
        self.attempts.binary_search_by_key(&number, |attempt| attempt.number).ok()
    }
}

/// The outputs, metrics and values that a task produced.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskResult {
    pub outputs: BTreeMap<String, OutputRoot>,
    /// The last value of each metric.
    pub metrics: BTreeMap<String, f64>,
    /// What the stage wrote to `$RUNYARD_OUTPUT`.
    pub values: BTreeMap<String, String>,
    /// What the stage wrote to `$RUNYARD_SUMMARY`, in Markdown.
    pub summary: String,
    /// Describes anything that the node could not provide as requested, although the task ran.
    /// Usually empty.
    #[serde(default)]
    pub warning: String,
    /// Mounted inputs whose content during the run is uncertain, because they changed between the
    /// cache lookup and the end of the task or were not checked again.
    #[serde(rename = "mounts_unsure", default)]
    pub unverified_mounts: BTreeSet<String>,
    /// For a trial of a sweep with early stopping, its values at the rungs: the steps at which
    /// trials are compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rungs: Option<Box<MetricRungs>>,
    /// For a trial, the summary of the metric by which its sweep ranks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objective: Option<Box<ObjectiveSummary>>,
    /// For a distributed task that failed, the error of the rank that failed first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rank_error: Option<Box<RankError>>,
    /// What the task logged through MLflow, and did with the registry. Its use of the registry is
    /// recorded while it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mlflow: Option<Box<super::TaskMlflow>>,
    /// The config of the task's W&B runs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub logged_params: BTreeMap<String, String>,
    /// For an evaluation with `server:`, the models of the GPUs that it ran on, or `CPU`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub device_kinds: BTreeSet<String>,
    /// A streamed input may have changed, or a process outside the stage read a shared input as
    /// zeros. Recorded from state version 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_misread_inputs: bool,
    /// An evaluation's server opened no file of the model under test. `false` if that is unknown.
    /// Recorded from state version 8.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unopened_model: bool,
    /// What all attempts and workers of the task have read. Recorded from state version 9.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<Box<runyard_types::TaskReads>>,
}

impl DefaultRef for TaskResult {
    fn default_ref() -> &'static Self {
        static EMPTY: TaskResult = TaskResult {
            outputs: BTreeMap::new(),
            metrics: BTreeMap::new(),
            values: BTreeMap::new(),
            summary: String::new(),
            warning: String::new(),
            unverified_mounts: BTreeSet::new(),
            rungs: None,
            objective: None,
            rank_error: None,
            logged_params: BTreeMap::new(),
            device_kinds: BTreeSet::new(),
            has_misread_inputs: false,
            has_unopened_model: false,
            reads: None,
            mlflow: None,
        };
        &EMPTY
    }
}

/// An output artifact of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputRoot {
    pub root: Digest,
    pub kind: String,
    pub bytes: u64,
    pub files: u64,
}

/// The lifecycle state of a task. The progress of an active attempt is tracked by its workers'
/// phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskState {
    /// The task's dependencies have not finished, or its inputs are not resolved yet.
    Waiting,
    /// Ready to be placed.
    Queued,
    /// An attempt is live, a gate is being decided, a sweep is running, or a deployment is rolling
    /// out.
    Active,
    Succeeded,
    Failed,
    Error,
    Cancelled,
    Skipped,
}

impl TaskState {
    /// Returns whether the task has finished.
    pub fn is_final(self) -> bool {
        self.status().is_final()
    }

    /// Returns the task state that corresponds to an attempt's outcome.
    pub fn from_outcome(outcome: &Outcome) -> Self {
        match outcome {
            Outcome::Succeeded => Self::Succeeded,
            Outcome::Ended { cause: Cause::Failure, .. } => Self::Failed,
            Outcome::Ended { cause: Cause::Error, .. } => Self::Error,
            Outcome::Ended { cause: Cause::Cancelled, .. } => Self::Cancelled,
        }
    }

    /// Returns the name shown to users.
    pub fn as_str(self) -> &'static str {
        self.status().as_str()
    }

    fn status(self) -> TaskStatus {
        match self {
            Self::Waiting => TaskStatus::Waiting,
            Self::Queued => TaskStatus::Queued,
            Self::Active => TaskStatus::Running,
            Self::Succeeded => TaskStatus::Succeeded,
            Self::Failed => TaskStatus::Failed,
            Self::Error => TaskStatus::Error,
            Self::Cancelled => TaskStatus::Cancelled,
            Self::Skipped => TaskStatus::Skipped,
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn waiting_task_fits_in_512_bytes() {
        // There may be a hundred thousand waiting tasks. Each also has the two reference counts of
        // its `Arc`.
        let bytes = size_of::<Task>() + 2 * size_of::<usize>();
        assert!(bytes <= 512, "{bytes} bytes: let what few tasks say lie apart");
    }
}
