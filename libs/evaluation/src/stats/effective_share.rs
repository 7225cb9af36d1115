//! The interval of a proportion with weights or clusters, and of scores such as F1: the
//! Clopper-Pearson interval at the effective sample size (Korn and Graubard 1998).

use super::design::{PRIOR_ERRORS, SampleDesign, Spread};
use super::dist::beta_quantile;
use super::interval::Interval;

/// An estimate between 0 and 1, with its effective sample size.
#[derive(Debug, Clone)]
pub(crate) struct EffectiveShare {
    pub(crate) share: f64,
    /// The number of independent 0/1 values that would have the estimate's variance.
    size: f64,
    /// The same number if all examples of a cluster were copies of each other.
    size_of_copies: f64,
    design: SampleDesign,
}

impl EffectiveShare {
    /// Describes an estimate that one example can change by `example_influence`.
    pub(crate) fn of(
        share: f64,
        spread: &Spread,
        example_influence: f64,
        design: SampleDesign,
    ) -> Self {
        let share = share.clamp(0.0, 1.0);
        let example_influence = example_influence.clamp(f64::EPSILON, 1.0);
        // `PRIOR_ERRORS` imagined errors set the size near 0 and 1, where the observed variance
        // vanishes.
        let prior_share = PRIOR_ERRORS * example_influence;
        let variance = spread.variance.max(spread.independent_variance);
        let size = (share * (1.0 - share) + prior_share)
            / (variance + prior_share * example_influence * design.cluster_size());
        Self {
            share,
            size,
            size_of_copies: 1.0 / (example_influence * design.cluster_size()),
            design,
        }
    }

    /// Returns the interval with probability `tail` in each tail.
    pub(crate) fn interval(&self, tail: f64) -> Interval {
        let size = self.size * self.design.few_units_factor(tail);
        let size = size.max(self.size.min(self.size_of_copies));
        // A cluster that fails as a whole may be missing from the sample, so no score shows more
        // than a perfect one does.
        let lower = |share: f64| lower_bound(share, size, tail).min(self.perfect_score_bound(tail));
        Interval { low: lower(self.share), high: 1.0 - lower(1.0 - self.share) }
    }

    /// Returns the lower bound that a perfect score would have.
    pub(crate) fn perfect_score_bound(&self, tail: f64) -> f64 {
        tail.powf(1.0 / self.size_of_copies)
    }
}

fn lower_bound(share: f64, size: f64, tail: f64) -> f64 {
    let successes = share * size;
    if successes > 1e-9 { beta_quantile(tail, successes, size - successes + 1.0) } else { 0.0 }
}
