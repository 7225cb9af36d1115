//! The variation of a statistic between training seeds, in a design that crosses seeds and examples.
//!
//! A seed's value errs for three reasons: the seed, the choice of examples, and the *residual*, which
//! is that seed's luck on those examples. The spread between the seeds contains the first and the
//! last. An interval over the examples contains the last two. The residual must count only once.
//!
//! `tail` is the probability that an interval leaves out on each side.

use super::dist::{normal_quantile_upper, student_quantile_upper};

/// The seeds of one recipe.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct SeedSpread {
    pub(crate) seeds: usize,
    pub(crate) mean: f64,
    /// The variance of one seed's value on a fixed set of examples.
    variance: f64,
    /// The part of that variance which shrinks with more examples.
    residual: f64,
}

impl SeedSpread {
    /// Summarizes one value for each seed. `values` must not be empty.
    pub(crate) fn of(values: &[f64], residual: f64) -> Self {
        let seeds = values.len();
        // Centre on the first value, so that equal values have exactly no variance.
        let offset = values.iter().map(|value| value - values[0]).sum::<f64>() / seeds as f64;
        let mean = values[0] + offset;

        let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
        Self { seeds, mean, variance: squares / (seeds.max(2) - 1) as f64, residual }
    }

    /// Takes the variance of `other` if there is only one seed.
    fn or_borrowed_from(self, other: Self) -> Self {
        if self.seeds > 1 { self } else { Self { seeds: 1, mean: self.mean, ..other } }
    }

    /// Returns the spread that is expected with `seeds` seeds and `factor` times the examples.
    fn projected(self, seeds: usize, factor: f64) -> Self {
        let variance = self.variance - self.residual.min(self.variance) * (1.0 - 1.0 / factor);
        Self { seeds, variance, residual: self.residual / factor, ..self }
    }

    fn variance_of_mean(self) -> f64 {
        self.variance / self.seeds as f64
    }

    /// Returns the degrees of freedom of the variance.
    fn df(self) -> f64 {
        self.seeds as f64 - 1.0
    }
}

/// The seeds behind a mean over seeds, or behind the difference of two such means.
///
/// Seeds are never paired: the same number gives two recipes unrelated random draws as soon as they
/// differ in a shape or an order. Where the draws are related, the interval is only too wide.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct SeedVariation {
    pub(crate) candidate: SeedSpread,
    pub(crate) baseline: Option<SeedSpread>,
}

impl SeedVariation {
    /// Combines the two sides. One with a single seed borrows the other's variance.
    pub(crate) fn new(candidate: SeedSpread, baseline: Option<SeedSpread>) -> Self {
        Self {
            candidate: baseline.map_or(candidate, |baseline| candidate.or_borrowed_from(baseline)),
            baseline: baseline.map(|baseline| baseline.or_borrowed_from(candidate)),
        }
    }

    /// Returns the same means, with `factor` times the baseline's standard deviation.
    pub(crate) fn with_stretched_baseline(self, factor: f64) -> Self {
        let square = factor * factor;
        let stretch = |side: SeedSpread| SeedSpread {
            variance: square * side.variance,
            residual: square * side.residual,
            ..side
        };
        Self::new(self.candidate, self.baseline.map(stretch))
    }

    /// Returns the same means without any variation.
    pub(crate) fn without_spread(self) -> Self {
        let fixed = |side| SeedSpread { variance: 0.0, residual: 0.0, ..side };
        Self { candidate: fixed(self.candidate), baseline: self.baseline.map(fixed) }
    }

    /// Returns the variation that is expected with these numbers of seeds and `factor` times the
    /// examples.
    pub(crate) fn projected(
        self,
        candidate_seeds: usize,
        baseline_seeds: usize,
        factor: f64,
    ) -> Self {
        Self {
            candidate: self.candidate.projected(candidate_seeds, factor),
            baseline: self.baseline.map(|baseline| baseline.projected(baseline_seeds, factor)),
        }
    }

    /// Returns the candidate's mean, minus the baseline's if there is one.
    pub(crate) fn estimate(self) -> f64 {
        self.candidate.mean - self.baseline.map_or(0.0, |baseline| baseline.mean)
    }

    /// Returns how far the seeds and the residual may move the estimate.
    pub(crate) fn seeds_distance(self, tail: f64) -> f64 {
        // A few seeds can agree by chance, whereas the residual is measured on all examples.
        let residual: f64 = self.sides().map(|side| side.residual / side.seeds as f64).sum();
        let distance = self.t_distance(tail);
        if distance.is_nan() {
            return f64::INFINITY;
        }
        distance.max(normal_quantile_upper(tail).max(0.0) * residual.sqrt())
    }

    /// Returns how far the choice of examples may move the estimate, given the distance to an end
    /// of the interval for one seed of each side.
    pub(crate) fn examples_distance(self, one_seed_distance: f64, tail: f64) -> f64 {
        let residual: f64 = self.sides().map(|side| side.residual).sum();
        let squared = one_seed_distance.powi(2) - normal_quantile_upper(tail).powi(2) * residual;
        // Values so large that their squares overflow give no bound.
        if squared.is_nan() { f64::INFINITY } else { squared.max(0.0).sqrt() }
    }

    fn sides(self) -> impl Iterator<Item = SeedSpread> {
        std::iter::once(self.candidate).chain(self.baseline)
    }

    /// Returns the half-width of the wider of Student's pooled interval and Welch's. The first is
    /// exact for an unchanged recipe, where Welch's is too narrow for unequal numbers of seeds. The
    /// second allows for a change of the variance.
    fn t_distance(self, tail: f64) -> f64 {
        // Seeds are skewed near a metric's limit, and a single one does not average that away. Half
        // the tail keeps the level in the calibration.
        let has_single_seed = self.sides().any(|side| side.seeds == 1);
        let tail = if has_single_seed { tail / 2.0 } else { tail };
        let t = |df: f64| student_quantile_upper(tail, df.max(1.0)).max(0.0);
        let sum = |term: fn(SeedSpread) -> f64| self.sides().map(term).sum::<f64>();

        let df = sum(SeedSpread::df).max(1.0);
        let pooled_variance = sum(|side| side.df() * side.variance) / df;
        let pooled = t(df) * (pooled_variance * sum(|side| 1.0 / side.seeds as f64)).sqrt();

        let variance = sum(SeedSpread::variance_of_mean);
        if has_single_seed || !variance.is_normal() {
            return pooled;
        }
        let terms =
            self.sides().map(|side| (side.variance_of_mean() / variance).powi(2) / side.df());
        pooled.max(t(1.0 / terms.sum::<f64>()) * variance.sqrt())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn distance(candidate: &[f64], baseline: &[f64]) -> f64 {
        let baseline = (!baseline.is_empty()).then(|| SeedSpread::of(baseline, 0.0));
        SeedVariation::new(SeedSpread::of(candidate, 0.0), baseline).seeds_distance(0.05)
    }

    #[test]
    fn distances_match_scipy() {
        let candidate = [89.0, 82.0, 87.0, 84.0, 86.0];
        for (baseline, expected) in [
            (&[][..], 2.575_920),
            (&[82.0, 88.0, 84.0, 86.0, 85.0], 2.929_863),
            (&[85.0, 85.1], 4.074_535),
            (&[85.0], 8.217_527),
        ] {
            let found = distance(&candidate, baseline);
            assert!((found - expected).abs() < 1e-6, "{baseline:?}: {found}");
        }
        assert_eq!(distance(&[85.0], &candidate), distance(&candidate, &[85.0]));
    }

    #[test]
    fn seeds_that_agree_by_chance_keep_the_residual() {
        let variation = SeedVariation::new(SeedSpread::of(&[0.1; 4], 4.0), None);
        assert!((variation.seeds_distance(0.05) - 1.644_854).abs() < 1e-6);
    }
}
