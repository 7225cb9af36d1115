//! The settings of a sweep: its sampler, metric, limits and stopping rule.

use runyard_types::{DurationMs, Name, RunName, StageName};
use serde::{Deserialize, Serialize};

use crate::model::{Distribution, Goal, SearchPoint, TuneParameter};

/// The `tune:` block of a stage, which makes the stage a hyperparameter sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tune {
    pub method: TuneMethod,
    /// The hyperparameters. Each comes after those that its `when` names.
    pub parameters: Vec<TuneParameter>,
    pub seed: u64,
    pub metric: TuneMetric,
    /// The number of trials, including the `start_with` points but not the confirmation runs. With
    /// `confirm`, it adds up to at most [`Self::TRIALS_MAX`].
    pub trials: u32,
    /// The maximum number of trials that are waiting or running at once; at least 1.
    pub parallel: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub early_stop: Option<EarlyStop>,
    /// The GPU time after which no further trial starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_time_budget: Option<DurationMs>,
    /// How often the best trial is run again with fresh seeds.
    #[serde(default)]
    pub confirm: u32,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub start_with: Vec<StartWith>,
}

impl Tune {
    /// The maximum number of trials, which is the limit on the tasks of a matrix.
    pub const TRIALS_MAX: u32 = 4_096;

    /// Returns whether early stopping counts the metric's reports instead of reading their steps.
    pub fn counts_reports(&self) -> bool {
        self.early_stop.is_some_and(|rule| rule.by == RungUnit::Reports)
    }

    /// Returns whether the sweep needs more of a trial's curve than its last value and its values at
    /// given steps, which is all that release 0.2.0 records.
    pub fn needs_whole_curve(&self) -> bool {
        !is_default(&self.metric.summary) || !is_default(&self.metric.runs) || self.counts_reports()
    }

    /// Returns the hyperparameter with the given name.
    pub fn parameter(&self, name: &str) -> Option<&TuneParameter> {
        self.parameters.iter().find(|parameter| parameter.name.as_str() == name)
    }

    /// Converts a point of an earlier sweep to this search space, dropping the hyperparameters that
    /// it lacks. Returns `None` if a value is missing or outside its distribution.
    pub fn adopt(&self, earlier_point: &SearchPoint) -> Option<SearchPoint> {
        self.complete_point(earlier_point).ok()
    }

    /// Builds a point from `partial_point` and the constants. The error is the first hyperparameter
    /// without a valid value.
    pub fn complete_point(&self, partial_point: &SearchPoint) -> Result<SearchPoint, &Name> {
        let mut point = SearchPoint::new();
        for parameter in &self.parameters {
            if !parameter.is_active(&point) {
                continue;
            }

            let value = match (partial_point.get(&parameter.name), &parameter.distribution) {
                (Some(text), distribution) => distribution.find(text),
                (None, Distribution::Values { values, .. }) if values.len() == 1 => {
                    values.first().cloned()
                }
                (None, _) => None,
            };
            point.insert(parameter.name.clone(), value.ok_or(&parameter.name)?);
        }
        Ok(point)
    }

    /// Returns every combination of values, with the last hyperparameter varying fastest. Returns
    /// `None` if one has no list of values, or if there are more than [`Self::TRIALS_MAX`].
    pub fn grid(&self) -> Option<Vec<SearchPoint>> {
        let mut points = vec![SearchPoint::new()];
        for parameter in &self.parameters {
            let values = parameter.distribution.grid_values()?;
            let mut extended_points = Vec::new();
            for point in points {
                if !parameter.is_active(&point) {
                    extended_points.push(point);
                    continue;
                }

                // The last copy is the point itself, so a constant costs no copy.
                for (mut point, value) in std::iter::repeat_n(point, values.len()).zip(&values) {
                    point.insert(parameter.name.clone(), value.clone());
                    extended_points.push(point);
                }
                if extended_points.len() > Self::TRIALS_MAX as usize {
                    return None;
                }
            }
            points = extended_points;
        }

        (points.len() <= Self::TRIALS_MAX as usize).then_some(points)
    }
}

/// The metric by which a sweep ranks its trials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TuneMetric {
    pub name: String,
    pub goal: Goal,
    #[serde(default, skip_serializing_if = "is_default")]
    pub summary: CurveScore,
    #[serde(default, skip_serializing_if = "is_default")]
    pub runs: RunsScore,
}

/// Which value of its curve is a trial's score.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CurveScore {
    #[default]
    Last,
    Best,
}

/// How a trial is scored if several TensorBoard directories, MLflow or W&B runs report the metric.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunsScore {
    /// By the run that reported last.
    #[default]
    Last,
    Mean,
}

impl TuneMetric {
    /// Returns a metric that scores a trial by its last value.
    pub fn new(name: impl Into<String>, goal: Goal) -> Self {
        Self { name: name.into(), goal, summary: CurveScore::Last, runs: RunsScore::Last }
    }

    /// Converts a value of the metric to a loss, for which lower is always better.
    pub fn loss(&self, value: f64) -> f64 {
        match self.goal {
            Goal::Min => value,
            Goal::Max => -value,
        }
    }

    /// Converts a loss back to a value of the metric.
    pub fn value(&self, loss: f64) -> f64 {
        self.loss(loss)
    }
}

/// Prior knowledge that a sweep starts from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartWith {
    /// A point to try first. It is in the search space, and has a value for exactly the
    /// hyperparameters whose conditions hold.
    Point(SearchPoint),
    /// The trials of an earlier sweep in the same project. Without `stage`, it is the stage with
    /// this stage's name, or else the run's only sweep.
    Sweep { run: RunName, stage: Option<StageName> },
}

/// How a sweep chooses its points.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TuneMethod {
    /// The tree-structured Parzen estimator, which learns from earlier trials.
    #[default]
    Tpe,
    /// Independent draws.
    Random,
    /// A scrambled Sobol sequence, which covers the space more evenly than independent draws.
    Sobol,
    /// Every combination, in shuffled order.
    Grid,
}

/// A rule that stops unpromising trials. It compares them at *rungs*: the steps `min_step`,
/// `min_step * eta`, `min_step * eta^2` and so on, below `max_step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyStop {
    pub kind: EarlyStopKind,
    /// At least 1.
    pub min_step: u64,
    pub max_step: Option<u64>,
    /// At least 2.
    pub eta: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    pub by: RungUnit,
}

/// What the steps of a stopping rule count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RungUnit {
    /// The steps that a trial reports with the metric.
    #[default]
    Steps,
    /// How often a trial has reported the metric.
    Reports,
}

/// Which trials continue at a rung.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EarlyStopKind {
    /// Asynchronous successive halving: the best `1 / eta` of those that have reached it.
    Asha,
    /// Those that are no worse than the median.
    Median,
}

/// Defaults are not encoded, so that the cache keys of earlier sweeps stay valid.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
