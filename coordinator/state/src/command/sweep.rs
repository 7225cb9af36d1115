//! Commands that advance, extend and stop sweeps. Each names its sweep task, `RUN/STAGE`.

use runyard_pipeline_model::SearchPoint;
use runyard_types::{Cause, DurationMs, TaskKey};
use serde::{Deserialize, Serialize};

use crate::entity::{BestTrial, RungValues, SweepOrigin};

/// Takes the next step of a running sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdvanceSweep {
    pub task: TaskKey,
    /// The sweep's revision that the decision is based on. Every step raises it, so a step that is
    /// repeated, or that two leaders both decided, applies once.
    pub revision: u64,
    pub step: SweepStep,
}

/// A step of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SweepStep {
    Start(SweepOrigin),
    /// Creates the next trials and confirmation runs, which repeat the best trial with fresh seeds.
    AddTrials(Vec<NewTrial>),
    /// Runs ended trials again after a retry.
    Rerun(Vec<u32>),
    /// Records the rungs that running trials have reached, and stops the unpromising ones.
    RecordRungs(Vec<RungReport>),
    /// Cancels the trials that have not started, because the budget is used up.
    DropUnstarted {
        reason: String,
    },
    Succeed {
        best: BestTrial,
        reason: String,
    },
    /// Ends the sweep without a result, and cancels its open trials.
    Fail {
        cause: Cause,
        reason: String,
    },
}

/// A trial or confirmation run to create.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NewTrial {
    pub point: SearchPoint,
    pub seed: u32,
    /// For a confirmation run, the number of the trial that it repeats.
    pub confirms: Option<u32>,
    /// If an identical sweep stopped this trial early, its values up to that rung. The trial is
    /// then recorded as stopped without running.
    #[serde(rename = "stopped_before")]
    pub rungs_of_earlier_stop: Option<RungValues>,
}

/// The rungs that a running trial has newly reached. A rung is a training step at which trials are
/// compared for early stopping.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RungReport {
    /// The trial's number.
    pub number: u32,
    pub values: RungValues,
    /// Whether the trial is stopped at the last of these rungs.
    pub stop: bool,
}

/// Raises the limits of a sweep. A finished sweep continues, unless a stage has used its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendSweep {
    pub task: TaskKey,
    /// The number of additional trials.
    pub trials: u32,
    /// The additional GPU time.
    pub gpu_time: DurationMs,
    pub principal: String,
}

/// Ends a sweep early. Its best trial so far goes on to the later stages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopSweep {
    pub task: TaskKey,
    /// Whether to cancel the running trials too, and to leave out the confirmation.
    #[serde(rename = "now")]
    pub is_immediate: bool,
    pub principal: String,
}
