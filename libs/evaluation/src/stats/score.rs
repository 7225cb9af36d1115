//! A t interval that stays valid for skewed data and rare errors.
//!
//! A sample that misses the rare bad values has both a flattering mean and a small variance, which
//! is why Student's interval and the bootstrap pass too often. As in Wilson's interval, this one
//! uses the variance that the estimate would have if the bound were the truth: moving the truth by
//! δ takes δ / step more bad values, each of which moves the estimate by `step` (its *influence*).
//! They add step · δ to the variance.
//!
//! *Units* are the independent observations: examples, or clusters of them.

use super::design::{SampleDesign, Spread};
use super::dist::{normal_quantile_upper, student_quantile_upper};
use super::interval::Interval;

/// Enlarges a discrete step so that no errors in n examples give the exact bound 3 / n at the 5%
/// level.
pub(crate) const DISCRETE_STEP_FACTOR: f64 = 1.11;

/// An estimate with what is needed for its interval at any level.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ScoreInterval {
    pub(crate) estimate: f64,
    variance: f64,
    /// The degrees of freedom.
    df: f64,
    /// The influence of one unseen value that would lower the estimate, and of one that would raise it.
    steps: [f64; 2],
    /// How far bias may have raised the estimate, and lowered it.
    biases: [f64; 2],
    range: Interval,
}

impl ScoreInterval {
    /// Creates Student's interval, which the other methods widen.
    pub(crate) fn new(estimate: f64, spread: &Spread, design: &SampleDesign) -> Self {
        Self {
            estimate,
            variance: spread.variance,
            df: design.df,
            steps: [0.0; 2],
            biases: [0.0; 2],
            range: Interval { low: f64::NEG_INFINITY, high: f64::INFINITY },
        }
    }

    /// Allows for the skewness that the sample shows, and for skewness that so few `units` can
    /// hide. The constants were chosen by simulation, so that log-normal data with σ = 1 keep the
    /// level at every sample size.
    pub(crate) fn allow_skew(mut self, spread: &Spread, units: f64) -> Self {
        let hidden_skew = (2.0 + 4.5 / units.sqrt()) * (self.variance / units).sqrt();
        for (step, observed_skew) in self.steps.iter_mut().zip([-spread.skew, spread.skew]) {
            *step = step.max(hidden_skew + 1.5 * observed_skew.max(0.0));
        }
        self
    }

    /// Allows for unseen values with this influence, in both directions.
    pub(crate) fn allow_step(mut self, step: f64) -> Self {
        self.steps = self.steps.map(|current| current.max(DISCRETE_STEP_FACTOR * step));
        self
    }

    /// Takes the estimate of `other`, and also allows for the unseen values that it allows for.
    pub(crate) fn with_estimate_and_steps_of(self, other: &Self) -> Self {
        let steps = [0, 1].map(|side| self.steps[side].max(other.steps[side]));
        Self { estimate: other.estimate, steps, ..self }
    }

    /// Allows for a bias of up to `upward` or `downward`.
    pub(crate) fn allow_bias(self, upward: f64, downward: f64) -> Self {
        Self { biases: [upward, downward], ..self }
    }

    /// Limits the interval to the values that the estimate can have.
    pub(crate) fn clamped_to(self, low: f64, high: f64) -> Self {
        Self { range: Interval { low, high }, ..self }
    }

    /// Returns whether the interval is a single point.
    pub(crate) fn is_point(&self) -> bool {
        self.variance == 0.0 && self.steps == [0.0; 2]
    }

    /// Returns the standard error.
    pub(crate) fn se(&self) -> f64 {
        self.variance.sqrt()
    }

    /// Returns the interval with probability `tail` in each tail.
    pub(crate) fn interval(&self, tail: f64) -> Interval {
        let z = normal_quantile_upper(tail).max(0.0);
        // Above this, t equals z to five digits, and its quantile is slow and less accurate.
        let t = if self.df > 1e5 { z } else { student_quantile_upper(tail, self.df).max(0.0) };

        // The root of δ² = t² · variance + z · t · step · δ.
        let distance = |side: usize| {
            let shift = z * t * self.steps[side] / 2.0;
            shift + shift.hypot(t * self.se()) + self.biases[side]
        };

        // Values so large that their squares overflow give no bound.
        let or_infinite = |distance: f64| if distance.is_nan() { f64::INFINITY } else { distance };
        let (lower_side, upper_side) = (0, 1);
        Interval {
            low: (self.estimate - or_infinite(distance(lower_side))).max(self.range.low),
            high: (self.estimate + or_infinite(distance(upper_side))).min(self.range.high),
        }
    }
}
