//! The search space of a sweep: its hyperparameters and their distributions.

use std::collections::BTreeMap;

use runyard_types::Name;
use serde::{Deserialize, Serialize};

use crate::model::{ParamType, ParamValue, Tune};

/// The value of each hyperparameter of a trial, as the stage receives it.
pub type SearchPoint = BTreeMap<Name, String>;

/// One hyperparameter of a sweep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TuneParameter {
    pub name: Name,
    /// The name as written, which `args:` passes, if it differs from `name`: `LR` for `lr`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub argument: Option<String>,
    pub distribution: Distribution,
    /// Whether all values are booleans, so that `args: flags` passes `--name` or nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_switch: bool,
    /// A trial has this hyperparameter only if each one named here has one of its listed values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub when: BTreeMap<Name, Vec<String>>,
}

impl TuneParameter {
    /// Converts a name as written in a file. W&B and Hydra allow names that are no [`Name`], such as
    /// `LR`, `net._target_` and `+model/encoder`. None of these characters is special to a shell.
    pub fn normalize_name(written_name: &str) -> Option<Name> {
        let is_plain =
            written_name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-/@+".contains(&b));
        if !is_plain || written_name.len() > 100 {
            return None;
        }

        let name = written_name.trim_start_matches('+').trim_matches('_').replace(['/', '@'], ".");
        Name::new(&name.to_ascii_lowercase()).ok()
    }

    /// Returns the name as written in the file.
    pub fn written_name(&self) -> &str {
        self.argument.as_deref().unwrap_or(self.name.as_str())
    }

    /// Returns whether a trial with the values of `point` has this hyperparameter.
    pub fn is_active(&self, point: &SearchPoint) -> bool {
        self.when.iter().all(|(name, values)| {
            point.get(name).is_some_and(|value_in_point| values.contains(value_in_point))
        })
    }

    /// Returns the type that all of the hyperparameter's values have, or `None` if they are mixed.
    pub fn kind(&self) -> Option<ParamType> {
        match &self.distribution {
            Distribution::Values { values, .. } => {
                let mut kinds = values.iter().map(|text| ParamValue::of_trial(text).kind());
                let first = kinds.next()?;
                kinds.all(|kind| kind == first).then_some(first)
            }
            Distribution::Int { .. } => Some(ParamType::Int),
            Distribution::Uniform { step, .. }
            | Distribution::Normal { step, .. }
            | Distribution::Beta { step, .. } => {
                let has_integer_step = step.is_some_and(|step| step.fract() == 0.0);
                Some(if has_integer_step { ParamType::Int } else { ParamType::Float })
            }
        }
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
    /// A beta distribution from 0 to 1, with positive shape parameters. `step` is as for `Uniform`.
    Beta { a: f64, b: f64, step: Option<f64> },
}

impl Distribution {
    /// Returns the values that a grid tries, or `None` for a continuous or too large range.
    pub fn grid_values(&self) -> Option<Vec<String>> {
        match self {
            Self::Values { values, .. } => Some(values.clone()),
            Self::Int { min, max } if max.abs_diff(*min) < u64::from(Tune::TRIALS_MAX) => {
                Some((*min..=*max).map(|value| value.to_string()).collect())
            }
            &Self::Uniform { min, max, log: false, step: Some(step) } => {
                let (first, last) = step_index_range(min, max, step);
                let indexes = (last - first < f64::from(Tune::TRIALS_MAX))
                    .then_some(first as i64..=last as i64)?;
                Some(indexes.map(|index| format_multiple(index as f64, step)).collect())
            }
            Self::Int { .. } | Self::Uniform { .. } | Self::Normal { .. } | Self::Beta { .. } => {
                None
            }
        }
    }

    /// Returns a value as a trial would receive it, or `None` if the distribution cannot give it.
    /// Numbers are compared by value, so `1e-3` finds `0.001`.
    pub fn find(&self, text: &str) -> Option<String> {
        let parse_number = |text: &str| text.parse().ok().filter(|value: &f64| value.is_finite());
        let (min, max, step) = match *self {
            Self::Values { ref values, .. } => {
                let is_equal = |value: &&String| {
                    parse_number(value).is_some_and(|number| Some(number) == parse_number(text))
                };
                let exact_match = values.iter().find(|value| *value == text);
                return exact_match.or_else(|| values.iter().find(is_equal)).cloned();
            }
            Self::Int { min, max } => {
                let value = parse_number(text).filter(|value| value.fract() == 0.0)? as i64;
                return (min..=max).contains(&value).then(|| value.to_string());
            }
            Self::Uniform { min, max, step, .. } => (min, max, step),
            Self::Normal { log: true, step, .. } => (f64::MIN_POSITIVE, f64::MAX, step),
            Self::Normal { log: false, step, .. } => (f64::MIN, f64::MAX, step),
            Self::Beta { step, .. } => (0.0, 1.0, step),
        };

        let value = parse_number(text).filter(|value| (min..=max).contains(value))?;
        // Adding 0.0 turns -0 into 0.
        let Some(step) = step else { return Some(ParamValue::Float(value + 0.0).to_string()) };
        let index = (value / step).round();
        ((value / step - index).abs() < 1e-6).then(|| format_multiple(index, step))
    }
}

/// Returns the factors of the first and the last multiple of `step` from `min` to `max`.
pub fn step_index_range(min: f64, max: f64, step: f64) -> (f64, f64) {
    ((min / step - 1e-9).ceil(), (max / step + 1e-9).floor())
}

/// Formats `index * step` as the sampler does: without rounding noise, and as an integer if `step`
/// is one.
fn format_multiple(index: f64, step: f64) -> String {
    let value = format!("{:.14e}", index * step).parse().unwrap_or(index * step) + 0.0;
    if step.fract() == 0.0 { format!("{value:.0}") } else { format!("{value:?}") }
}

impl ParamValue {
    /// Returns the typed form of a value of a [`SearchPoint`], for use in expressions.
    pub fn of_trial(text: &str) -> Self {
        let float = text.parse().ok().filter(|value: &f64| value.is_finite());
        [
            text.parse().ok().map(Self::Bool),
            text.parse().ok().map(Self::Int),
            float.map(Self::Float),
        ]
        .into_iter()
        .flatten()
        // Text such as `007` or `3.10` would not survive as a number.
        .find(|value| value.to_string() == text)
        .unwrap_or_else(|| Self::String(text.to_owned()))
    }
}
