//! Maps the values of one hyperparameter to positions in `[0, 1]`, such that a uniform position
//! gives the hyperparameter's distribution. Samplers work on positions only.

use std::f64::consts::SQRT_2;

use runyard_pipeline_model::Distribution;
use statrs::function::beta::checked_beta_reg;
use statrs::function::erf::{erfc, erfc_inv};

/// Keeps the positions of a normal distribution off the ends, where its values are infinite.
const TAIL_MARGIN: f64 = 1e-9;

#[derive(Debug)]
pub(crate) struct Axis<'a> {
    distribution: &'a Distribution,
    /// For a list, each value with the position at which its interval ends.
    cells: Vec<(&'a str, f64)>,
    /// Whether neighbouring positions have similar values. Lists of numbers are ordered.
    pub(crate) is_ordered: bool,
}

impl<'a> Axis<'a> {
    pub(crate) fn new(distribution: &'a Distribution) -> Self {
        let Distribution::Values { values, probabilities } = distribution else {
            return Self { distribution, cells: Vec::new(), is_ordered: true };
        };

        let weight = |index: usize| probabilities.get(index).copied().unwrap_or(1.0);
        let mut cells: Vec<(&str, f64)> =
            values.iter().enumerate().map(|(i, value)| (value.as_str(), weight(i))).collect();
        let is_ordered =
            values.len() > 2 && values.iter().all(|value| parse_finite(value).is_some());
        if is_ordered {
            let key = |value: &str| parse_finite(value).unwrap_or_default();
            cells.sort_by(|(a, _), (b, _)| key(a).total_cmp(&key(b)));
        }

        // Replace each weight by the position at which the value's interval ends.
        let total = cells.iter().map(|(_, weight)| weight).sum::<f64>();
        let mut sum = 0.0;
        for (_, weight) in &mut cells {
            sum += *weight;
            *weight = sum / total;
        }
        Self { distribution, cells, is_ordered }
    }

    /// Returns the value at a position.
    pub(crate) fn value(&self, position: f64) -> String {
        let position = position.clamp(0.0, 1.0);
        match *self.distribution {
            Distribution::Values { .. } => {
                self.cells.get(self.cell(position)).map_or("", |&(value, _)| value).to_owned()
            }
            Distribution::Int { min, max } => {
                let offset = (position * (max.abs_diff(min) as f64 + 1.0)) as u64;
                min.saturating_add_unsigned(offset).min(max).to_string()
            }
            Distribution::Uniform { min, max, log, step } => {
                // Two products, because `max - min` could overflow.
                let scaled = scale(min, log) * (1.0 - position) + scale(max, log) * position;
                format_number(unscale(scaled, log), step, min, max)
            }
            Distribution::Normal { mu, sigma, log, step } => {
                let deviations =
                    -SQRT_2 * erfc_inv(2.0 * position.clamp(TAIL_MARGIN, 1.0 - TAIL_MARGIN));
                format_number(unscale(mu + sigma * deviations, log), step, f64::MIN, f64::MAX)
            }
            Distribution::Beta { a, b, step } => {
                format_number(beta_quantile(a, b, position), step, 0.0, 1.0)
            }
        }
    }

    /// Returns the position of a value, or `None` if it is outside the distribution.
    pub(crate) fn position(&self, value: &str) -> Option<f64> {
        let position = match *self.distribution {
            Distribution::Values { .. } => {
                let index = self.cells.iter().position(|&(listed, _)| listed == value)?;
                let (start, end) = self.bounds(index);
                start.midpoint(end)
            }
            Distribution::Int { min, max } => {
                (parse_finite(value)? - min as f64 + 0.5) / (max.abs_diff(min) as f64 + 1.0)
            }
            Distribution::Uniform { min, max, log, .. } => {
                // Halved, because `max - min` could overflow.
                let [min, max, value] =
                    [min, max, parse_finite(value)?].map(|x| scale(x, log) / 2.0);
                (value - min) / (max - min)
            }
            Distribution::Normal { mu, sigma, log, .. } => {
                normal_cdf((scale(parse_finite(value)?, log) - mu) / sigma)
            }
            Distribution::Beta { a, b, .. } => checked_beta_reg(a, b, parse_finite(value)?).ok()?,
        };
        (0.0..=1.0).contains(&position).then_some(position)
    }

    /// Returns the share of positions that have the same value as `position`; 0 for a continuous
    /// hyperparameter.
    pub(crate) fn cell_width(&self, position: f64) -> f64 {
        match *self.distribution {
            Distribution::Values { .. } => {
                let (start, end) = self.bounds(self.cell(position));
                end - start
            }
            Distribution::Int { min, max } => 1.0 / (max.abs_diff(min) as f64 + 1.0),
            Distribution::Uniform { min, max, log: false, step: Some(step) } => {
                (step / (max - min)).min(1.0)
            }
            Distribution::Uniform { .. }
            | Distribution::Normal { .. }
            | Distribution::Beta { .. } => 0.0,
        }
    }

    fn cell(&self, position: f64) -> usize {
        let index = self.cells.partition_point(|&(_, end)| end <= position);
        index.min(self.cells.len().saturating_sub(1))
    }

    fn bounds(&self, index: usize) -> (f64, f64) {
        let end = |index: usize| self.cells.get(index).map_or(1.0, |&(_, end)| end);
        (index.checked_sub(1).map_or(0.0, end), end(index))
    }
}

pub(crate) fn normal_cdf(deviations: f64) -> f64 {
    erfc(-deviations / SQRT_2) / 2.0
}

/// Inverts the beta distribution by bisection, which ends after a fixed number of steps.
fn beta_quantile(a: f64, b: f64, position: f64) -> f64 {
    let (mut low, mut high) = (0.0_f64, 1.0);
    for _ in 0..50 {
        let middle = low.midpoint(high);
        if checked_beta_reg(a, b, middle).is_ok_and(|cdf| cdf < position) {
            low = middle;
        } else {
            high = middle;
        }
    }
    low.midpoint(high)
}

fn parse_finite(text: &str) -> Option<f64> {
    text.parse().ok().filter(|value: &f64| value.is_finite())
}

fn scale(value: f64, log: bool) -> f64 {
    if log { value.ln() } else { value }
}

fn unscale(value: f64, log: bool) -> f64 {
    if log { value.exp() } else { value }
}

/// Formats a value within `min..=max`. A whole `step` gives an integer, for Python's `int()`.
fn format_number(value: f64, step: Option<f64>, min: f64, max: f64) -> String {
    let round = |value: f64, digits: usize| format!("{value:.digits$e}").parse().unwrap_or(value);
    // Adding 0.0 turns -0.0 into 0.0.
    let clamp = |value: f64| value.max(min).min(max) + 0.0;
    let Some(step) = step else {
        // Six digits are easier to read and copy, unless the range is too narrow for them.
        let is_narrow = max - min < value.abs() * 1e-2;
        return format!("{:?}", clamp(if is_narrow { value } else { round(value, 5) }));
    };

    let (steps_min, steps_max) = ((min / step - 1e-9).ceil(), (max / step + 1e-9).floor());
    let value = clamp(round((value / step).round().max(steps_min).min(steps_max) * step, 14));
    if step.fract() == 0.0 { format!("{value:.0}") } else { format!("{value:?}") }
}
