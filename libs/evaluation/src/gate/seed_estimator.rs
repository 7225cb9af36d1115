//! The mean of a statistic over seeds, with an interval that covers both seeds and examples.
//!
//! The *baseline* is the champion or the anchor. An example's *influence* is its contribution to an
//! estimate's error. `tail` is the probability that an interval leaves out on each side.

use super::estimator::Estimator;
use super::sample::{ConditionSample, SampleError};
use super::seed_sample::{SeedSample, SeedScore};
use super::spec::Stat;
use crate::stats::{Interval, Quantile, SampleDesign, SeedSpread, SeedVariation};

/// The name and version of the method, as stored in the record.
pub(super) const SEED_METHOD: &str = "seeds/1";
/// The most pairs of seeds whose intervals over the examples are averaged.
pub(super) const PAIRS_MAX: usize = 10;

/// An estimate over seeds that can compute its interval at any level.
#[derive(Debug, Clone)]
pub(super) struct SeedEstimator {
    /// Each seed's value.
    pub(super) candidate_values: Vec<f64>,
    pub(super) baseline_values: Vec<f64>,
    pub(super) variation: SeedVariation,
    /// Whether the values are proportions.
    is_share: bool,
    /// The intervals over the examples, each for one seed of each side. Empty without examples.
    pub(super) pairs: Vec<Estimator>,
}

impl SeedEstimator {
    /// Estimates `stat`. `estimator_of` is the method that the condition uses for one seed.
    pub(super) fn of(
        stat: Stat,
        sample: &SeedSample<'_>,
        estimator_of: impl Fn(&ConditionSample) -> Result<Estimator, SampleError>,
    ) -> Result<Self, SampleError> {
        // Repeatable training gives every seed the baseline's scores again, so the seeds cancel.
        let is_repeated = sample.candidate == sample.baseline;
        // Otherwise models of the same seed may share their luck, and would understate the error.
        let offset = usize::from(!is_repeated);

        let mut pairs = Vec::new();
        let mut is_share = true;
        for seed in 0..sample.seeds_max().min(PAIRS_MAX) {
            let pair = sample.pair(seed, seed + offset)?;
            is_share &= pair.is_share(stat);
            pairs.push(estimator_of(&pair)?);
        }

        let design = sample.layout.design();
        let (candidate_values, candidate_residual) = summarize(stat, &sample.candidate, &design);
        let (baseline_values, baseline_residual) = summarize(stat, &sample.baseline, &design);
        let variation = SeedVariation::new(
            SeedSpread::of(&candidate_values, candidate_residual),
            (!baseline_values.is_empty())
                .then(|| SeedSpread::of(&baseline_values, baseline_residual)),
        );
        if !variation.estimate().is_finite() {
            return Err(SampleError::Unsuitable("the values are too large to average".to_owned()));
        }

        let variation = if is_repeated { variation.without_spread() } else { variation };
        Ok(Self { candidate_values, baseline_values, variation, is_share, pairs })
    }

    /// Estimates the mean of one number for each seed, without per-example rows.
    pub(super) fn of_aggregates(values: Vec<f64>) -> Self {
        Self {
            variation: SeedVariation::new(SeedSpread::of(&values, 0.0), None),
            candidate_values: values,
            baseline_values: Vec::new(),
            is_share: false,
            pairs: Vec::new(),
        }
    }

    /// Multiplies the spread of the baseline's seeds by the `factor` of a relative margin, if there is one.
    pub(super) fn with_stretched_baseline(self, factor: Option<f64>) -> Self {
        let Some(factor) = factor else { return self };
        Self { variation: self.variation.with_stretched_baseline(factor), ..self }
    }

    pub(super) fn interval(&self, tail: f64) -> Interval {
        let estimate = self.variation.estimate();
        let seeds_distance = self.variation.seeds_distance(tail);
        let [below, above] =
            self.examples_distances(tail).map(|distance| distance.hypot(seeds_distance));

        let (low, high) = (estimate - below, estimate + above);
        if !self.is_share {
            return Interval { low, high };
        }
        let lowest = if self.variation.baseline.is_some() { -1.0 } else { 0.0 };
        Interval { low: low.max(lowest), high: high.min(1.0) }
    }

    /// Returns how far the choice of examples may have put the truth below the estimate, and above.
    pub(super) fn examples_distances(&self, tail: f64) -> [f64; 2] {
        let mut mean_squares = [0.0; 2];
        for pair in &self.pairs {
            let (estimate, interval) = (pair.estimate(), pair.interval(tail));
            let distances = [estimate - interval.low, interval.high - estimate];
            for (mean_square, distance) in mean_squares.iter_mut().zip(distances) {
                *mean_square += distance * distance / self.pairs.len() as f64;
            }
        }
        mean_squares.map(|square: f64| self.variation.examples_distance(square.sqrt(), tail))
    }

    /// Returns the method's name, followed by that of the method for the examples.
    pub(super) fn method_name(&self, tail: f64) -> String {
        match self.pairs.first() {
            Some(pair) => format!("{SEED_METHOD}+{}", pair.method_name(tail)),
            None => SEED_METHOD.to_owned(),
        }
    }
}

/// Returns each seed's value, and the variance that one seed has from its luck on single examples.
/// A quantile has no influences to measure that with, so its interval counts this variance twice.
fn summarize(stat: Stat, seeds: &[SeedScore], design: &SampleDesign) -> (Vec<f64>, f64) {
    let value_and_influence = |seed: &SeedScore| match (seed, stat) {
        (SeedScore::Set(_, score), _) => (score.value, score.influence.clone()),
        (SeedScore::Values(values, _), Stat::Mean) => design.mean_and_influence(values),
        (SeedScore::Values(values, _), Stat::Quantile(q)) => {
            let (quantile, _) = Quantile::of(values, q, design);
            (quantile.estimate, vec![0.0; values.len()])
        }
    };
    let (values, influences): (Vec<f64>, Vec<Vec<f64>>) =
        seeds.iter().map(value_and_influence).unzip();
    if seeds.len() < 2 {
        return (values, 0.0);
    }

    let count = seeds.len() as f64;
    let mut shared = vec![0.0; influences[0].len()];
    for influence in &influences {
        shared.iter_mut().zip(influence).for_each(|(mean, own)| *mean += own / count);
    }

    let own_variance = |influence: &Vec<f64>| {
        let own: Vec<f64> = influence.iter().zip(&shared).map(|(own, mean)| own - mean).collect();
        design.spread(&own).variance
    };
    (values, influences.iter().map(own_variance).sum::<f64>() / (count - 1.0))
}
