//! Intervals for quantiles with weights or clusters, and for the difference of paired quantiles.
//!
//! An example's *influence* is how far it moves an estimate. A *unit* is a cluster, or an example
//! if there are no clusters. `tail` is the probability that an interval leaves out on each side.

use super::design::{PRIOR_ERRORS, SampleDesign};
use super::dist::beta_cdf;
use super::interval::Interval;
use super::order::quantile;

/// Below this effective size, fractional counts give intervals that are too narrow, so the counts
/// are rounded outwards.
const INTERPOLATED_SIZE_MIN: f64 = 4.5;

/// A quantile and its order-statistic interval at the effective sample size (Woodruff 1952).
/// Without weights and clusters, this is the exact interval of [`super::quantile_interval`].
#[derive(Debug, Clone)]
pub(crate) struct Quantile {
    pub(crate) estimate: f64,
    q: f64,
    sorted: Vec<f64>,
    /// The share of the weight before each sorted value, followed by 1.
    cumulative_shares: Vec<f64>,
    /// The effective sample size.
    size: f64,
}

impl Quantile {
    /// Estimates the `q` quantile. Also returns each example's influence on the share of values up
    /// to it. `values` must not be empty.
    pub(crate) fn of(values: &[f64], q: f64, design: &SampleDesign) -> (Self, Vec<f64>) {
        let mut order: Vec<usize> = (0..values.len()).collect();
        order.sort_by(|a, b| values[*a].total_cmp(&values[*b]));
        let sorted: Vec<f64> = order.iter().map(|example| values[*example]).collect();

        let shares = design.weight_shares();
        let is_weighted = shares.iter().any(|share| *share != shares[0]);
        let mut cumulative_shares = vec![0.0];
        for (count, example) in (1_u32..).zip(&order) {
            let summed = cumulative_shares[cumulative_shares.len() - 1] + shares[*example];
            cumulative_shares.push(if is_weighted {
                summed
            } else {
                f64::from(count) / values.len() as f64
            });
        }

        let estimate = if is_weighted {
            // NumPy's `inverted_cdf`, its only method that takes weights.
            sorted[cumulative_shares[1..]
                .partition_point(|share| *share < q - 1e-12)
                .min(sorted.len() - 1)]
        } else {
            quantile(&sorted, q)
        };

        let indicators: Vec<f64> =
            values.iter().map(|value| f64::from(u8::from(*value <= estimate))).collect();
        let (_, influence) = design.mean_and_influence(&indicators);
        let size = if is_weighted || design.cluster_size() > 1.0 + 1e-9 {
            let ranks = ranks(&order, &sorted);
            effective_size(q, &influence, &ranks, design)
        } else {
            values.len() as f64
        };
        (Self { estimate, q, sorted, cumulative_shares, size }, influence)
    }

    /// Returns the interval. A bound that the sample is too small for is infinite.
    pub(crate) fn interval(&self, tail: f64) -> Interval {
        let is_tiny = self.size < INTERPOLATED_SIZE_MIN;
        // The probability that at most this share of the sample lies below the true quantile.
        let at_most = |share: f64| {
            let count = share * self.size;
            let count = if is_tiny { (count + 1e-9).floor() } else { count };
            beta_cdf(self.size - count, count + 1.0, 1.0 - self.q)
        };
        // The probability that less than this share does.
        let less_than = |share: f64| {
            let count = share * self.size;
            let count = if is_tiny { (count - 1e-9).ceil() } else { count };
            beta_cdf(self.size - count + 1.0, count, 1.0 - self.q)
        };

        let n = self.sorted.len();
        let high =
            self.cumulative_shares[..n].partition_point(|share| at_most(*share) < 1.0 - tail);
        let low = self.cumulative_shares[1..].partition_point(|share| less_than(*share) <= tail);
        Interval {
            low: low.checked_sub(1).map_or(f64::NEG_INFINITY, |index| self.sorted[index]),
            high: self.sorted.get(high).copied().unwrap_or(f64::INFINITY),
        }
    }

    /// Returns the distances from the estimate to the lower and the upper bound.
    fn bound_distances(&self, tail: f64) -> [f64; 2] {
        let interval = self.interval(tail);
        [(self.estimate - interval.low).max(0.0), (interval.high - self.estimate).max(0.0)]
    }
}

/// Returns each example's rank, the same for tied values.
fn ranks(order: &[usize], sorted: &[f64]) -> Vec<f64> {
    let mut ranks = vec![0.0; order.len()];
    let mut start = 0;
    for tied in sorted.chunk_by(|a, b| a == b) {
        for example in &order[start..start + tied.len()] {
            ranks[*example] = start as f64 + tied.len() as f64 / 2.0;
        }
        start += tied.len();
    }
    ranks
}

/// Returns the effective sample size for the `q` quantile. Few values lie beyond a high quantile,
/// so the ranks of all values are used to measure how alike a cluster's examples are.
fn effective_size(q: f64, influence: &[f64], ranks: &[f64], design: &SampleDesign) -> f64 {
    let (_, rank_influence) = design.mean_and_influence(ranks);
    let (prior_step, prior_effect) = (0.0, 1.0);
    let rank_design_effect = design.spread(&rank_influence).design_effect(prior_step, prior_effect);

    // Add pseudo-errors, each of which moves the share by `step`, as few real ones are observed.
    let step = 1.0 / design.effective_examples;
    let prior_share = PRIOR_ERRORS * step;
    let variance = design.spread(influence).variance + prior_share * step * rank_design_effect;
    let size = ((q * (1.0 - q) + prior_share) / variance)
        .min(design.effective_examples / rank_design_effect);
    let tail = 0.05;
    (size * design.few_units_factor(tail)).max(size.min(design.effective_units))
}

/// The difference between the quantiles of two models on the same examples. Its interval combines
/// theirs by the method of variance estimates recovery (MOVER; Zou and Donner 2008).
#[derive(Debug, Clone)]
pub(crate) struct QuantileDifference {
    pub(crate) candidate: Quantile,
    pub(crate) baseline: Quantile,
    correlation: f64,
}

impl QuantileDifference {
    /// Estimates the candidate's `q` quantile minus the baseline's.
    pub(crate) fn of(candidate: &[f64], baseline: &[f64], q: f64, design: &SampleDesign) -> Self {
        let (candidate, candidate_influence) = Quantile::of(candidate, q, design);
        let (baseline, baseline_influence) = Quantile::of(baseline, q, design);

        // Imagine one example on which the models disagree, as a few values cannot show that they
        // never do.
        let prior_variance = 1.0 / (design.effective_examples * candidate.size.min(baseline.size));
        let sd =
            |influence: &[f64]| (design.covariance(influence, influence) + prior_variance).sqrt();
        let correlation = design.covariance(&candidate_influence, &baseline_influence)
            / (sd(&candidate_influence) * sd(&baseline_influence));
        Self { candidate, baseline, correlation }
    }

    /// Returns the point estimate.
    pub(crate) fn estimate(&self) -> f64 {
        self.candidate.estimate - self.baseline.estimate
    }

    /// Returns the interval with probability `tail` in each tail.
    pub(crate) fn interval(&self, tail: f64) -> Interval {
        let (candidate, baseline) =
            (self.candidate.bound_distances(tail), self.baseline.bound_distances(tail));
        // Correlated quantiles err in the same direction, so that part of the error is the
        // difference between distances on the same side. This matters for long tails.
        let same_side_gap =
            (candidate[0] - baseline[0]).abs().max((candidate[1] - baseline[1]).abs());
        let rho = self.correlation;
        let distance = |a: f64, b: f64| {
            if !(a.is_finite() && b.is_finite()) {
                return f64::INFINITY;
            }
            let shared = if rho > 0.0 { same_side_gap.min((a - b).abs()) } else { a - b };
            ((1.0 - rho) * (a * a + b * b) + rho * shared * shared).max(0.0).sqrt()
        };

        Interval {
            low: self.estimate() - distance(candidate[0], baseline[1]),
            high: self.estimate() + distance(candidate[1], baseline[0]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::quantile_interval;

    #[test]
    fn plain_samples_get_the_exact_interval() {
        for (n, q) in [(2, 0.5), (58, 0.95), (59, 0.95), (301, 0.95), (301, 0.1), (5000, 0.5)] {
            let values: Vec<f64> = (0..n).map(|i| i as f64).collect();
            let (found, _) = Quantile::of(&values, q, &SampleDesign::of(n, None, None));
            assert_eq!(found.interval(0.05), quantile_interval(&values, q, 0.05), "{n} {q}");
        }
    }

    #[test]
    fn a_million_values_agree_with_the_normal_approximation() {
        let sorted: Vec<f64> = (0..1_000_000).map(f64::from).collect();
        for (tail, z) in [(0.05, 1.644_854), (0.45, 0.125_661)] {
            let high = quantile_interval(&sorted, 0.5, tail).high;
            assert!((high - (500_000.0 + z * 500.0)).abs() <= 1.5, "{high}");
        }
    }
}
