//! Reads a trial's status and score from its task.
//!
//! A trial's *point* is its set of hyperparameter values. A *rung* is a training step at which the
//! early stopping rule compares trials.

use runyard_pipeline::{CurveScore, RunsScore, Tune};
use runyard_state::entity::{EarlierTrial, ObjectiveSummary, Task, TaskState};
use runyard_tuning::{Trial, TrialOutcome};
use runyard_types::TimestampMs;
use runyard_types::states::TrialStatus;

/// A trial or a confirmation run.
#[derive(Debug, Clone, Copy)]
pub struct TrialSummary<'a> {
    pub task: &'a Task,
    /// The task's index.
    pub number: u32,
    pub status: TrialStatus,
    /// The result's score if the task succeeded, and otherwise its value at the last rung that
    /// the trial passed or was stopped at. It is finite for a complete trial.
    pub value: Option<f64>,
    /// The GPU time of all attempts.
    pub gpu_ms: u64,
    /// The running time of all attempts.
    pub run_ms: u64,
}

impl<'a> TrialSummary<'a> {
    /// Returns `None` if the task is not a trial.
    pub fn from_task(task: &'a Task, tune: &Tune, now: TimestampMs) -> Option<Self> {
        let trial = task.trial()?;
        let value = match (task.state, trial.stopped_at) {
            (TaskState::Succeeded, _) => task.trial_score(&tune.metric),
            (TaskState::Failed, _) => None,
            (_, Some(step)) => trial.rungs.get(&step).copied(),
            (_, None) => trial.rungs.values().next_back().copied(),
        };

        let has_started = task.attempts.last().is_some_and(|attempt| attempt.started_at.is_some());
        let status = match task.state {
            TaskState::Active if has_started => TrialStatus::Running,
            TaskState::Waiting | TaskState::Queued | TaskState::Active => TrialStatus::Pending,
            TaskState::Succeeded if value.is_some_and(f64::is_finite) => TrialStatus::Complete,
            TaskState::Succeeded if value.is_none() && has_resumed(task) => TrialStatus::Abandoned,
            TaskState::Succeeded | TaskState::Failed => TrialStatus::Failed,
            TaskState::Cancelled if task.is_stopped_early() => TrialStatus::Stopped,
            TaskState::Cancelled | TaskState::Error | TaskState::Skipped => TrialStatus::Abandoned,
        };

        let attempts = || task.attempts.iter();
        let durations_ms = attempts().filter_map(|attempt| {
            Some(attempt.ended_at.unwrap_or(now).since(attempt.started_at?).0)
        });
        Some(Self {
            task,
            number: task.key.index?,
            status,
            value,
            gpu_ms: attempts().map(|attempt| attempt.resource_usage(now).device_ms).sum(),
            run_ms: durations_ms.sum(),
        })
    }

    /// Returns the score of a complete trial.
    pub fn score(&self) -> Option<f64> {
        if self.status == TrialStatus::Complete { self.value } else { None }
    }

    /// Returns the step at which the trial was stopped early, if it was.
    pub fn stopped_at(&self) -> Option<u64> {
        if self.status == TrialStatus::Stopped { self.task.trial()?.stopped_at } else { None }
    }

    /// Describes why the trial has no score. Usually empty for a complete or open one.
    pub fn reason(&self, tune: &Tune) -> String {
        let metric = &tune.metric.name;
        match (self.status, self.task.state, self.value) {
            (TrialStatus::Complete, ..) => String::new(),
            (_, TaskState::Succeeded, None) if self.task.objective(&tune.metric).is_some() => {
                format!(
                    "more than {} runs reported `{metric}`; write their mean to $RUNYARD_METRICS",
                    ObjectiveSummary::RUNS_MAX
                )
            }
            (TrialStatus::Abandoned, TaskState::Succeeded, _) => {
                format!("it resumed from a checkpoint, and did not report `{metric}` afterwards")
            }
            (_, TaskState::Succeeded, None) => format!("it did not report `{metric}`"),
            (_, TaskState::Succeeded, Some(value)) => format!("its last `{metric}` is {value}"),
            _ => self.task.reason.clone(),
        }
    }

    /// Says which runs count, if several of them reported the metric or should have.
    /// Otherwise empty.
    pub fn score_note(&self, tune: &Tune) -> String {
        let runs = self.task.objective(&tune.metric).map_or(&[][..], |objective| &objective.runs);
        let (has_directories, runs) = (runs.iter().any(|run| run.family != 0), runs.len());
        match tune.metric.runs {
            RunsScore::Mean if runs == 1 => "only 1 run".to_owned(),
            _ if runs < 2 => String::new(),
            RunsScore::Last if has_directories && tune.metric.summary == CurveScore::Best => {
                format!("best of {runs} runs")
            }
            RunsScore::Last => format!("last of {runs} runs"),
            RunsScore::Mean => format!("mean of {runs} runs"),
        }
    }

    /// Returns the trial as a sampler sees it.
    pub fn for_sampler(&self, tune: &Tune) -> Trial {
        let outcome = match self.status {
            TrialStatus::Pending | TrialStatus::Running => TrialOutcome::Running,
            TrialStatus::Abandoned => TrialOutcome::Abandoned,
            TrialStatus::Failed => TrialOutcome::Failed,
            TrialStatus::Complete | TrialStatus::Stopped => {
                outcome(tune, self.value, self.stopped_at())
            }
        };
        Trial { point: self.task.search_point(), outcome }
    }
}

/// Returns whether the task's last attempt resumed from a checkpoint.
fn has_resumed(task: &Task) -> bool {
    let progress = task.attempts.last().and_then(|attempt| attempt.checkpoints.as_ref());
    progress.is_some_and(|progress| progress.resumed_from.is_some())
}

/// Returns a trial of an earlier sweep as a sampler sees it.
pub(super) fn earlier_for_sampler(tune: &Tune, trial: &EarlierTrial) -> Trial {
    Trial { point: trial.point.clone(), outcome: outcome(tune, trial.value, trial.stopped_at) }
}

fn outcome(tune: &Tune, value: Option<f64>, stopped_at: Option<u64>) -> TrialOutcome {
    match (value.map(|value| tune.metric.loss(value)), stopped_at) {
        (None, _) => TrialOutcome::Failed,
        (Some(loss), None) => TrialOutcome::Complete { loss },
        // A rung is at least twice the one before, so its step's logarithm orders it, also against
        // the rungs of an earlier sweep.
        (Some(loss), Some(step)) => TrialOutcome::Stopped { rung: step.max(1).ilog2(), loss },
    }
}
