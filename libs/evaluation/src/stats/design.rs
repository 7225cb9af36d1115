//! The weights and clusters of a sample, and the variance of an estimate under them.
//!
//! Every estimate is described by its *influences*: one number per example, such that the
//! estimate's error is approximately their sum. For a mean, an example's influence is its share of
//! the weight times its distance from the mean.
//!
//! A *unit* is a cluster, or a single example if there are no clusters. `tail` is the probability
//! that an interval leaves out on each side.

use std::borrow::Cow;

use super::dist::{normal_quantile_upper, student_quantile_upper};

/// The number of pseudo-errors that are added to the observed ones when a design effect is
/// estimated. An error here is an example with the rarer outcome, such as a wrong answer. With few
/// observed errors, they dominate. The value was chosen by simulation.
pub(crate) const PRIOR_ERRORS: f64 = 4.0;

/// How a sample's examples are weighted and grouped into independent units.
#[derive(Debug, Clone)]
pub(crate) struct SampleDesign {
    /// Each example's share of the total weight.
    shares: Vec<f64>,
    is_weighted: bool,
    /// Each example's unit, and each unit's share of the total weight; `None` if every example is a
    /// unit of its own.
    clusters: Option<(Vec<usize>, Vec<f64>)>,
    /// Kish's effective number of examples.
    pub(crate) effective_examples: f64,
    /// Kish's effective number of units.
    pub(crate) effective_units: f64,
    /// The degrees of freedom of a variance: one less than the number of units if they weigh the
    /// same, and fewer if a few dominate (Satterthwaite).
    pub(crate) df: f64,
}

/// The sampling variation of an estimate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Spread {
    /// The cluster-robust variance, with the small-sample correction CR2.
    pub(crate) variance: f64,
    /// The variance if all examples were independent.
    pub(crate) independent_variance: f64,
    /// The third moment of the units' influences divided by the second. For a mean, this is
    /// skewness × standard deviation / n.
    pub(crate) skew: f64,
}

impl SampleDesign {
    /// Describes `n` examples. `weights` are positive, and `clusters` holds each example's cluster
    /// index and the number of clusters.
    pub(crate) fn of(
        n: usize,
        weights: Option<&[f64]>,
        clusters: Option<&(Vec<usize>, usize)>,
    ) -> Self {
        let shares: Vec<f64> = match weights {
            None => vec![1.0 / n as f64; n],
            Some(weights) => {
                // Scale first, so that the sum cannot overflow.
                let largest = weights.iter().copied().fold(0.0, f64::max);
                let total: f64 = weights.iter().map(|weight| weight / largest).sum();
                weights.iter().map(|weight| weight / largest / total).collect()
            }
        };
        let clusters = clusters
            .map(|(unit_of, count)| (unit_of.clone(), sums_by_unit(&shares, unit_of, *count)));
        let unit_shares = clusters.as_ref().map_or(&shares, |(_, unit_shares)| unit_shares);

        let power_sums = |shares: &[f64]| {
            let squares = shares.iter().map(|share| share * share);
            squares.fold((-0.0_f64, -0.0_f64), |(second, fourth), square| {
                (second + square, fourth + square * square)
            })
        };
        let (squares, fourth_powers) = power_sums(unit_shares);
        let example_squares = if clusters.is_some() { power_sums(&shares).0 } else { squares };
        Self {
            effective_examples: 1.0 / example_squares,
            effective_units: 1.0 / squares,
            df: (squares * squares / fourth_powers - 1.0).max(1.0),
            is_weighted: weights.is_some(),
            shares,
            clusters,
        }
    }

    /// Estimates variances from `count` groups of whole units, for influences that are known only for
    /// each group. `groups` has each example's group. The effective numbers stay as they are.
    pub(crate) fn pooled(self, groups: &[usize], count: usize) -> Self {
        // A group's variance grows with the sum of its units' squared shares.
        let mut variances = vec![0.0_f64; count];
        for (example, (share, group)) in self.shares.iter().zip(groups).enumerate() {
            let unit = self.clusters.as_ref().map_or(example, |(unit_of, _)| unit_of[example]);
            variances[*group] += share * self.unit_shares()[unit];
        }

        let squares: f64 = variances.iter().map(|variance| variance * variance).sum();
        Self {
            df: (variances.iter().sum::<f64>().powi(2) / squares - 1.0).max(1.0),
            clusters: Some((groups.to_vec(), sums_by_unit(&self.shares, groups, count))),
            ..self
        }
    }

    /// Returns each example's share of the total weight.
    pub(crate) fn weight_shares(&self) -> &[f64] {
        &self.shares
    }

    /// Returns the design effect if all examples of a cluster were copies of each other.
    pub(crate) fn cluster_size(&self) -> f64 {
        (self.effective_examples / self.effective_units).max(1.0)
    }

    /// Returns the weighted mean of `values` and each example's influence on it.
    pub(crate) fn mean_and_influence(&self, values: &[f64]) -> (f64, Vec<f64>) {
        let (mean, influence) = self.mean_and_lazy_influence(values);
        (mean, influence.collect())
    }

    /// Returns the weighted mean of `values`.
    pub(crate) fn mean(&self, values: &[f64]) -> f64 {
        self.mean_and_lazy_influence(values).0
    }

    fn mean_and_lazy_influence(&self, values: &[f64]) -> (f64, impl Iterator<Item = f64>) {
        let pairs = || values.iter().zip(&self.shares);
        // Centre on a value of the sample, so that equal values have exactly no influence.
        let origin = values.first().copied().unwrap_or(0.0);
        let offset: f64 = pairs().map(|(value, share)| (value - origin) * share).sum();

        // A plain sum is exact for counts, so that 4 of 5 is 0.8.
        let mean = if self.is_weighted || offset == 0.0 {
            origin + offset
        } else {
            values.iter().sum::<f64>() / values.len() as f64
        };
        (mean, pairs().map(move |(value, share)| (value - origin - offset) * share))
    }

    /// Returns the variation of an estimate with these influences.
    pub(crate) fn spread(&self, influence: &[f64]) -> Spread {
        let units = self.by_unit(influence);
        let second_moment: f64 = units.iter().map(|u| u * u).sum();
        let third_moment: f64 = units.iter().map(|u| u * u * u).sum();
        let independent_variance = corrected_products(influence, influence, &self.shares);
        Spread {
            variance: self.clusters.as_ref().map_or(independent_variance, |(_, unit_shares)| {
                corrected_products(&units, &units, unit_shares)
            }),
            independent_variance,
            skew: if second_moment > 0.0 { third_moment / second_moment } else { 0.0 },
        }
    }

    /// Returns the cluster-robust covariance of two estimates.
    pub(crate) fn covariance(&self, first: &[f64], second: &[f64]) -> f64 {
        corrected_products(&self.by_unit(first), &self.by_unit(second), self.unit_shares())
    }

    /// Returns the factor by which an effective sample size shrinks because the variance was
    /// estimated from few units (Korn and Graubard 1998).
    pub(crate) fn few_units_factor(&self, tail: f64) -> f64 {
        let tail = tail.min(0.49);
        let t = |df: f64| student_quantile_upper(tail, df);
        let independent_quantile = match self.shares.len() {
            0..=1000 => t((self.shares.len() as f64 - 1.0).max(1.0)),
            _ => normal_quantile_upper(tail),
        };
        (independent_quantile / t(self.df)).powi(2).min(1.0)
    }

    fn unit_shares(&self) -> &[f64] {
        self.clusters.as_ref().map_or(&self.shares, |(_, unit_shares)| unit_shares)
    }

    fn by_unit<'a>(&self, influence: &'a [f64]) -> Cow<'a, [f64]> {
        match &self.clusters {
            None => influence.into(),
            Some((unit_of, shares)) => sums_by_unit(influence, unit_of, shares.len()).into(),
        }
    }
}

impl Spread {
    /// Returns the factor by which clusters raise the variance, at least 1. A few errors say little
    /// about it, so [`PRIOR_ERRORS`] errors of size `step` with the design effect `prior` are added.
    pub(crate) fn design_effect(&self, step: f64, prior: f64) -> f64 {
        let prior_variance = PRIOR_ERRORS * step * step;
        ((self.variance + prior_variance * prior) / (self.independent_variance + prior_variance))
            .max(1.0)
    }
}

fn sums_by_unit(values: &[f64], unit_of: &[usize], units: usize) -> Vec<f64> {
    let mut sums = vec![0.0; units];
    for (value, unit) in values.iter().zip(unit_of) {
        sums[*unit] += value;
    }
    sums
}

/// Sums the products, each raised because its own unit pulled the estimate towards it.
fn corrected_products(first: &[f64], second: &[f64], shares: &[f64]) -> f64 {
    let terms = first.iter().zip(second).zip(shares);
    terms.map(|((a, b), share)| a * b / (1.0 - share).max(f64::EPSILON)).sum()
}
