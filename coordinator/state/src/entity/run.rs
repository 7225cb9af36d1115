//! Runs and the progress of their stages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use runyard_pipeline_model::{Pipeline, Stage};
use runyard_types::states::RunState;
use runyard_types::{
    Digest, Name, Parent, ProjectName, RunName, StageName, TaskKey, TimestampMs, Uid,
};
use serde::{Deserialize, Serialize};

use super::{
    CommitAncestry, DriftReference, PinnedVersion, Registration, ReleasedStage, RunPolicy,
    StageAliasMove, StageApproval, TaskState, VerdictAnswer,
};
use crate::compact_types::is_default;

/// The Git provenance of a run's code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitInfo {
    pub commit: String,
    pub branch: String,
    pub author: String,
    pub subject: String,
    pub dirty: bool,
    /// The remote URL, without credentials.
    pub remote: String,
    /// A tag that points at the commit, or empty if there is none.
    #[serde(default)]
    pub tag: String,
    /// Not recorded before state version 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ancestry: CommitAncestry,
}

/// One execution of a pipeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Run {
    pub project: ProjectName,
    pub name: RunName,
    pub uid: Uid,
    /// Who submitted the run.
    pub principal: String,
    pub created_at: TimestampMs,
    pub started_at: Option<TimestampMs>,
    pub ended_at: Option<TimestampMs>,
    pub state: RunState,
    pub git: GitInfo,
    pub params: BTreeMap<String, String>,
    pub code_root: Option<Digest>,
    /// The tree roots of the `file:` inputs, by path.
    pub files: BTreeMap<String, Digest>,
    /// For each parameter that other stages reference, the stages whose own code reads it.
    #[serde(rename = "readers", default)]
    pub param_readers: BTreeMap<Name, BTreeSet<StageName>>,
    /// The optional `model://` sources that did not exist when the run pinned its models. They stay absent,
    /// so that all tasks and retries of the run agree.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub absent_models: BTreeSet<String>,
    /// The pipeline definition. It never changes, so all copies of the run share it.
    pub pipeline: Arc<Pipeline>,
    pub no_cache: bool,
    pub priority: i32,
    pub stages: BTreeMap<StageName, StageProgress>,
    /// Who cancelled the run and why, if it was cancelled.
    pub cancelled: Option<String>,
    /// The number of times the run was retried after finishing.
    #[serde(default)]
    pub retries: u32,
    /// The user who last retried the run and has owned it since. Not recorded before state version
    /// 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retried_by: Option<String>,
    /// The archived run that this run resubmits, if any.
    #[serde(rename = "again", default, skip_serializing_if = "Option::is_none")]
    pub resubmits: Option<RunName>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub policy: RunPolicy,
    /// The versions of the `dataset://` and `model://` inputs, by source. See [`Run::pin_for`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub pinned: BTreeMap<String, PinnedVersion>,
    /// The references of the `drift` checks. See [`Run::drift_reference`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub drift_references: BTreeMap<String, DriftReference>,
    /// What became of the outputs with `register:`, by `STAGE.OUTPUT`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub registered: BTreeMap<String, Registration>,
    /// The logs and metrics of attempts placed up to this time had expired when the run was retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs_expired_until: Option<TimestampMs>,
    /// The approvals that stages have asked for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub approvals: BTreeMap<StageName, StageApproval>,
    /// The deploy stages that began without their `approval:`, because nothing was expected to change.
    #[serde(default, skip_serializing_if = "is_default")]
    pub waived_approvals: BTreeSet<StageName>,
    /// What became of the aliases that stages asked to move, by `MODEL@ALIAS`. An entry `model://MODEL`
    /// says that their changes to a model were only drafts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub alias_moves: BTreeMap<String, StageAliasMove>,
    /// The stages that gates have added to evaluate a baseline as it was released.
    #[serde(default, skip_serializing_if = "is_default")]
    pub released_stages: BTreeMap<StageName, Arc<ReleasedStage>>,
    /// The approvals and overrides of verdicts: the run's own, and those of the pull requests that it
    /// merges. They outlast a retry.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accepted_verdicts: Vec<VerdictAnswer>,
    /// The evaluations that a retry has repeated for their error rows. They do not read the cache.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repeated_evaluations: BTreeSet<StageName>,
}

impl Run {
    /// Returns whether `task` belongs to one of the [`Self::repeated_evaluations`].
    pub fn repeats_evaluation(&self, task: &TaskKey) -> bool {
        let Parent::Stage { stage, .. } = &task.parent else { return false };
        self.repeated_evaluations.contains(stage)
    }

    /// Returns the pipeline stage that a task's key names.
    pub fn stage_of(&self, task: &TaskKey) -> Option<&Stage> {
        let Parent::Stage { stage, .. } = &task.parent else { return None };
        self.pipeline.stage(stage.as_str())
    }

    /// Returns the seed of `task`, if its stage is a sibling: one that runs for a further seed.
    pub fn sibling_seed(&self, task: &TaskKey) -> Option<u32> {
        Some(self.stage_of(task)?.sibling.as_ref()?.seed)
    }

    /// Returns the user on whose behalf the run acts: the last to retry it, or else the submitter.
    pub fn owner(&self) -> &str {
        self.retried_by.as_deref().unwrap_or(&self.principal)
    }
}

/// How many of a stage's tasks are in each state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageProgress {
    pub waiting: u32,
    pub queued: u32,
    pub active: u32,
    pub succeeded: u32,
    pub failed: u32,
    pub error: u32,
    pub cancelled: u32,
    pub skipped: u32,
    /// The finished trials of a sweep. They are not counted by their state, because only the sweep
    /// task determines the stage's result.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ended_trials: u32,
    /// Whether a gate added the stage. Its result does not affect the run's.
    #[serde(rename = "auxiliary", default)]
    pub is_added_by_gate: bool,
    /// How long the most recent attempts with a result held their allocation, in milliseconds,
    /// oldest first.
    #[serde(rename = "took_ms", default)]
    pub recent_durations_ms: VecDeque<u64>,
    /// The resources used by attempts that have ended.
    #[serde(default)]
    pub spent: ResourceUsage,
}

/// The resources consumed by one or more attempts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceUsage {
    /// Device time in milliseconds, summed over all devices.
    pub device_ms: u64,
    pub cpu_ms: u64,
    /// The energy used by the devices, where their drivers report it.
    #[serde(default)]
    pub energy_joules: u64,
    /// The cost of the devices on nodes that have a price, in millionths of each currency.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cost: BTreeMap<String, u64>,
}

impl std::ops::AddAssign for ResourceUsage {
    fn add_assign(&mut self, other: Self) {
        self.device_ms += other.device_ms;
        self.cpu_ms += other.cpu_ms;
        self.energy_joules = self.energy_joules.saturating_add(other.energy_joules);
        for (currency, micros) in other.cost {
            let sum = self.cost.entry(currency).or_default();
            *sum = sum.saturating_add(micros);
        }
    }
}

/// Number of recent attempt durations retained per stage.
const DURATION_SAMPLES_MAX: usize = 4;

impl StageProgress {
    /// Records how long an attempt with a result held its allocation.
    pub(crate) fn record_duration(&mut self, ms: u64) {
        self.recent_durations_ms.push_back(ms);
        while self.recent_durations_ms.len() > DURATION_SAMPLES_MAX {
            self.recent_durations_ms.pop_front();
        }
    }

    /// Returns whether there are recent durations and all of them are shorter than `ms`.
    pub fn is_shorter_than(&self, ms: u64) -> bool {
        !self.recent_durations_ms.is_empty()
            && self.recent_durations_ms.iter().all(|duration_ms| *duration_ms < ms)
    }

    pub(crate) fn counter_mut(&mut self, state: TaskState, is_trial: bool) -> &mut u32 {
        match state {
            _ if is_trial && state.is_final() => &mut self.ended_trials,
            TaskState::Waiting => &mut self.waiting,
            TaskState::Queued => &mut self.queued,
            TaskState::Active => &mut self.active,
            TaskState::Succeeded => &mut self.succeeded,
            TaskState::Failed => &mut self.failed,
            TaskState::Error => &mut self.error,
            TaskState::Cancelled => &mut self.cancelled,
            TaskState::Skipped => &mut self.skipped,
        }
    }

    /// Returns the total number of tasks.
    pub fn total(&self) -> u32 {
        let ended = self.succeeded + self.failed + self.error + self.cancelled + self.skipped;
        self.open_tasks() + ended + self.ended_trials
    }

    /// Returns the number of unfinished tasks.
    pub fn open_tasks(&self) -> u32 {
        self.waiting + self.queued + self.active
    }

    /// Returns whether all tasks have finished.
    pub fn is_final(&self) -> bool {
        self.open_tasks() == 0
    }

    /// Returns whether all tasks succeeded, as the stages that depend on this one require.
    pub fn is_success(&self) -> bool {
        self.is_final() && self.failed + self.error + self.cancelled + self.skipped == 0
    }

    /// Summarizes the stage as a single task state.
    pub fn state(&self) -> TaskState {
        if self.active > 0 {
            TaskState::Active
        } else if self.queued > 0 {
            TaskState::Queued
        } else if self.waiting > 0 {
            if self.succeeded + self.failed + self.error > 0 {
                TaskState::Active
            } else {
                TaskState::Waiting
            }
        } else if self.failed > 0 {
            TaskState::Failed
        } else if self.error > 0 {
            TaskState::Error
        } else if self.cancelled > 0 {
            TaskState::Cancelled
        } else if self.succeeded > 0 {
            TaskState::Succeeded
        } else {
            TaskState::Skipped
        }
    }
}
