//! Hyperparameter sweeps and their trials.
//!
//! A stage with `tune:` starts with one *sweep task*, `RUN/STAGE`, which the leader executes. The
//! leader adds the trials to the same stage, as the tasks `RUN/STAGE[n]`. The sweep task alone
//! determines the stage's result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_pipeline_model::{SearchPoint, Tune};
use runyard_types::{Digest, DurationMs};
use serde::{Deserialize, Serialize};

use crate::compact_types::is_default;

/// The value of a metric at each rung that a trial has reached, by the rung's step.
/// A rung is a training step at which trials are compared for early stopping.
pub type RungValues = BTreeMap<u64, f64>;

/// The part that a task plays in a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum SweepRole {
    Sweep(Box<Sweep>),
    Trial(Trial),
}

/// The limits and progress of a sweep.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Sweep {
    /// Increases with every change, so that a decision based on an older state is refused.
    pub revision: u64,
    /// The limit on trials, including extensions.
    #[serde(rename = "trials")]
    pub trials_max: u32,
    /// The GPU time after which no trial starts, including extensions.
    pub gpu_time_budget: Option<DurationMs>,
    /// The number of trials so far, which is also the number of the next one.
    pub trials_created: u32,
    pub confirmations_created: u32,
    /// `None` until the leader has looked up what the sweep starts from.
    pub origin: Option<Arc<SweepOrigin>>,
    /// The numbers of the ended trials that a retry is still going to run again.
    #[serde(default, skip_serializing_if = "is_default")]
    pub reruns: BTreeSet<u32>,
    pub stop: Option<SweepStop>,
    /// Whether a retry or an extension has continued the sweep after it had ended with trials.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_continued: bool,
    /// Set when the sweep succeeds.
    pub best: Option<BestTrial>,
}

impl Sweep {
    pub(crate) fn new(tune: &Tune) -> Self {
        Self { trials_max: tune.trials, gpu_time_budget: tune.gpu_time_budget, ..Self::default() }
    }
}

/// What a sweep knows before its first trial.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SweepOrigin {
    /// Equal for sweeps that do the same search on the same code and inputs. `None` if unknown.
    pub cache_key: Option<Digest>,
    /// The points to try before sampling.
    pub first_points: Vec<SearchPoint>,
    /// Trials of the sweeps in `start-with`. They inform the sampler, and cannot win.
    pub earlier_trials: Vec<EarlierTrial>,
}

/// A trial of an earlier sweep, with its point mapped to this sweep's search space.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EarlierTrial {
    pub point: SearchPoint,
    /// The trial's score or its value at the stop, or `None` if it failed.
    pub value: Option<f64>,
    /// The step at which the trial was stopped early, if it was.
    pub stopped_at: Option<u64>,
}

/// A user's request to end a sweep before its limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepStop {
    pub principal: String,
    /// Whether running trials were cancelled too, and the confirmation is left out.
    #[serde(rename = "now")]
    pub is_immediate: bool,
}

/// The winner of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct BestTrial {
    pub number: u32,
    /// The mean score of the confirmation runs, or the trial's own score if there is none.
    pub value: f64,
}

/// A trial or a confirmation run. Its hyperparameter values are its task's `param_values`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    /// The value of `$RUNYARD_TRIAL_SEED`.
    pub seed: u32,
    /// For a confirmation run, the number of the trial that it repeats.
    #[serde(default, skip_serializing_if = "is_default")]
    pub confirms: Option<u32>,
    /// The first value that any attempt reported for each rung while it ran.
    #[serde(default, skip_serializing_if = "is_default")]
    pub rungs: RungValues,
    /// The step of the rung at which the stopping rule stopped the trial.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stopped_at: Option<u64>,
}

impl Trial {
    /// The task index of a sweep's first confirmation run. It is beyond all trial numbers, so that
    /// these do not depend on when a sweep was extended.
    pub const FIRST_CONFIRMATION: u32 = 10_000;
}

/// The rung values of a finished attempt. They are cached with its result, which a sweep with
/// another metric may restore.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MetricRungs {
    pub metric: String,
    pub values: RungValues,
}
