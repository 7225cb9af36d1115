//! The settings of a sweep: its search space, sampler and stopping rule.

use std::collections::BTreeMap;

use runyard_types::Name;
use serde::{Deserialize, Serialize};

/// The value of each hyperparameter of a trial, as the stage receives it.
pub type SearchPoint = BTreeMap<Name, String>;

/// What a sampler needs to know about a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tune {
    pub method: TuneMethod,
    /// The hyperparameters. Each comes after those that its `when` names.
    pub parameters: Vec<TuneParameter>,
    pub seed: u64,
}

impl Tune {
    /// The maximum number of trials, which is the limit on the tasks of a matrix.
    pub const TRIALS_MAX: u32 = 4_096;

    /// Returns every combination of values, with the last hyperparameter varying fastest. Returns
    /// `None` if one has no list of values, or if there are more than [`Self::TRIALS_MAX`].
    pub fn grid(&self) -> Option<Vec<SearchPoint>> {
        let mut points = vec![SearchPoint::new()];
        for parameter in &self.parameters {
            let values = parameter.distribution.grid_values()?;
            let mut longer = Vec::new();
            for point in points {
                if !parameter.is_active(&point) {
                    longer.push(point);
                    continue;
                }
                for value in &values {
                    let mut point = point.clone();
                    point.insert(parameter.name.clone(), value.clone());
                    longer.push(point);
                }
                if longer.len() > Self::TRIALS_MAX as usize {
                    return None;
                }
            }
            points = longer;
        }
        (points.len() <= Self::TRIALS_MAX as usize).then_some(points)
    }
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

/// One hyperparameter of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TuneParameter {
    pub name: Name,
    pub distribution: Distribution,
    /// A trial has this hyperparameter only if each of these has one of the listed values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub when: BTreeMap<Name, Vec<String>>,
}

impl TuneParameter {
    /// Returns whether a trial with the values of `point` has this hyperparameter.
    pub fn is_active(&self, point: &SearchPoint) -> bool {
        self.when.iter().all(|(name, values)| point.get(name).is_some_and(|v| values.contains(v)))
    }
}

/// The values that a hyperparameter can take. All numbers are finite.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Distribution {
    /// One of distinct `values`. `probabilities` is empty, or has a positive entry for each.
    Values { values: Vec<String>, probabilities: Vec<f64> },
    /// An integer from `min` to `max`, inclusive. Both are at most 2^53 in magnitude.
    Int { min: i64, max: i64 },
    /// Uniform from `min` to `max`, or uniform in the logarithm if `log` is set. The result is
    /// rounded to a multiple of `step`, if there is one; at least one multiple is in the range.
    Uniform { min: f64, max: f64, log: bool, step: Option<f64> },
    /// Normal, or with a normal logarithm if `log` is set. `step` is as for `Uniform`.
    Normal { mu: f64, sigma: f64, log: bool, step: Option<f64> },
}

impl Distribution {
    /// Returns the values that a grid tries, or `None` for a continuous or too large range.
    pub fn grid_values(&self) -> Option<Vec<String>> {
        match self {
            Self::Values { values, .. } => Some(values.clone()),
            Self::Int { min, max } if max.abs_diff(*min) < u64::from(Tune::TRIALS_MAX) => {
                Some((*min..=*max).map(|value| value.to_string()).collect())
            }
            Self::Int { .. } | Self::Uniform { .. } | Self::Normal { .. } => None,
        }
    }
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
