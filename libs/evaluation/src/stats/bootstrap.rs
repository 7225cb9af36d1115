//! Bootstrap resampling of a ratio of sums, with bias-corrected and accelerated (BCa) intervals.
//!
//! This one statistic covers means (denominator 1), weighted means (Σwx/Σw) and clustered data
//! (each unit is a cluster, with its sum and size). Whole units are resampled, so clusters stay
//! intact.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::dist::{normal_cdf, normal_quantile};
use super::interval::Interval;
use super::order::quantile;

/// The statistic Σ numerator / Σ denominator, with the units to resample.
#[derive(Debug, Clone)]
pub struct RatioOfSums {
    numerator: Vec<f64>,
    /// `None` if every denominator is 1.
    denominator: Option<Vec<f64>>,
}

/// The source of bootstrap resamples.
#[derive(Debug, Clone, Copy)]
pub enum Resamples<'a> {
    /// Draw `count` resamples from a ChaCha8 stream.
    Seeded {
        /// The stream's seed.
        seed: u64,
        /// The number of resamples.
        count: u32,
    },
    /// Explicit resamples as rows of unit indices, for testing against another implementation.
    Given(&'a [Vec<u32>]),
}

/// The bootstrap replicates of a statistic and the parameters for its intervals.
#[derive(Debug, Clone)]
pub struct Bootstrap {
    estimate: f64,
    sorted: Vec<f64>,
    /// The bias correction; infinite if all replicates lie on one side of the estimate.
    z0: f64,
    /// The jackknife acceleration; `None` selects plain percentile intervals.
    acceleration: Option<f64>,
}

/// A bootstrap interval and the method that produced it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct BootstrapInterval {
    /// The interval's bounds.
    pub interval: Interval,
    /// Whether this is a BCa interval rather than a plain percentile interval.
    pub accelerated: bool,
}

impl RatioOfSums {
    /// Creates an unweighted mean.
    pub fn mean(values: Vec<f64>) -> Self {
        Self { numerator: values, denominator: None }
    }

    /// Creates a ratio. Both vectors must have the same length.
    pub fn ratio(numerator: Vec<f64>, denominator: Vec<f64>) -> Self {
        Self { numerator, denominator: Some(denominator) }
    }

    /// Returns the number of units.
    pub fn units(&self) -> usize {
        self.numerator.len()
    }

    /// Returns the statistic of the original sample.
    pub fn estimate(&self) -> f64 {
        let (numerator, denominator) = self.totals();
        numerator / denominator
    }

    fn totals(&self) -> (f64, f64) {
        let denominator = match &self.denominator {
            None => self.units() as f64,
            Some(values) => values.iter().sum(),
        };
        (self.numerator.iter().sum(), denominator)
    }

    fn of_resample(&self, rows: &[u32]) -> f64 {
        let sum = |values: &[f64]| sum_at(values, rows);
        let denominator = self.denominator.as_ref().map_or(rows.len() as f64, |values| sum(values));
        sum(&self.numerator) / denominator
    }

    /// Computes the acceleration a = Σu³ / (6 (Σu²)^1.5), where u is the mean of the leave-one-out
    /// values minus each of them.
    fn acceleration(&self) -> f64 {
        let (numerator, denominator) = self.totals();
        let leave_one_out = |i: usize| {
            (numerator - self.numerator[i])
                / (denominator - self.denominator.as_ref().map_or(1.0, |values| values[i]))
        };

        let n = self.units();
        let mean = (0..n).map(leave_one_out).sum::<f64>() / n as f64;
        let (mut squares, mut cubes) = (0.0, 0.0);
        for i in 0..n {
            let u = mean - leave_one_out(i);
            squares += u * u;
            cubes += u * u * u;
        }

        let scale = squares * squares.sqrt();
        if scale > 0.0 { cubes / (6.0 * scale) } else { 0.0 }
    }
}

impl Bootstrap {
    /// Computes bootstrap replicates of `statistic`.
    ///
    /// # Panics
    /// Panics if `Resamples::Given` contains an out-of-range unit index.
    pub fn of(statistic: &RatioOfSums, resamples: Resamples<'_>) -> Self {
        let estimate = statistic.estimate();
        let replicates =
            bootstrap_replicates(statistic.units(), resamples, |rows| statistic.of_resample(rows));
        Self::new(estimate, replicates, Some(statistic.acceleration()))
    }

    /// Bootstraps the difference between the `q` quantiles of two paired columns. Intervals are
    /// plain percentile intervals, because the jackknife is inconsistent for quantiles.
    pub fn of_quantile_difference(
        candidate: &[f64],
        champion: &[f64],
        q: f64,
        resamples: Resamples<'_>,
    ) -> Self {
        let mut scratch = Vec::with_capacity(candidate.len());
        let mut quantile_of = |values: &[f64], rows: Option<&[u32]>| {
            scratch.clear();
            match rows {
                None => scratch.extend_from_slice(values),
                Some(rows) => scratch.extend(rows.iter().map(|row| values[*row as usize])),
            }
            scratch.sort_unstable_by(f64::total_cmp);
            quantile(&scratch, q)
        };

        let estimate = quantile_of(candidate, None) - quantile_of(champion, None);
        let replicates = bootstrap_replicates(candidate.len(), resamples, |rows| {
            quantile_of(candidate, Some(rows)) - quantile_of(champion, Some(rows))
        });
        Self::new(estimate, replicates, None)
    }

    fn new(estimate: f64, mut sorted: Vec<f64>, acceleration: Option<f64>) -> Self {
        sorted.sort_unstable_by(f64::total_cmp);
        let below = sorted.partition_point(|value| *value < estimate);
        let up_to = sorted.partition_point(|value| *value <= estimate);
        let rank = (below + up_to) as f64 / 2.0 / sorted.len() as f64;
        Self { estimate, sorted, z0: normal_quantile(rank), acceleration }
    }

    /// Returns the statistic of the original sample.
    pub fn estimate(&self) -> f64 {
        self.estimate
    }

    /// Returns the number of replicates.
    pub fn replicates(&self) -> usize {
        self.sorted.len()
    }

    /// Returns the standard error: the standard deviation of the replicates.
    pub fn se(&self) -> f64 {
        super::mean::MeanSummary::of(&self.sorted).map_or(0.0, |summary| summary.sd)
    }

    /// Returns the plain percentile interval that leaves out `tail` on each side.
    pub fn percentile(&self, tail: f64) -> Interval {
        Interval { low: quantile(&self.sorted, tail), high: quantile(&self.sorted, 1.0 - tail) }
    }

    /// Returns the bias-corrected and accelerated interval (Efron 1987). Falls back to the
    /// percentile interval if BCa is undefined: no acceleration was computed, or all replicates lie
    /// on one side of the estimate.
    pub fn interval(&self, tail: f64) -> BootstrapInterval {
        let acceleration = match self.acceleration {
            Some(acceleration) if self.z0.is_finite() => acceleration,
            _ => return BootstrapInterval { interval: self.percentile(tail), accelerated: false },
        };

        let adjusted = |z: f64| {
            let shifted = self.z0 + z;
            normal_cdf(self.z0 + shifted / (1.0 - acceleration * shifted))
        };
        let (low, high) = (adjusted(normal_quantile(tail)), adjusted(-normal_quantile(tail)));
        if !(low.is_finite() && high.is_finite() && low <= high) {
            return BootstrapInterval { interval: self.percentile(tail), accelerated: false };
        }

        let interval =
            Interval { low: quantile(&self.sorted, low), high: quantile(&self.sorted, high) };
        BootstrapInterval { interval, accelerated: true }
    }
}

/// Returns a seeded random generator that yields the same stream on every platform.
pub(crate) fn seeded_rng(seed: u64) -> ChaCha8Rng {
    ChaCha8Rng::seed_from_u64(seed)
}

fn bootstrap_replicates(
    units: usize,
    resamples: Resamples<'_>,
    mut statistic: impl FnMut(&[u32]) -> f64,
) -> Vec<f64> {
    match resamples {
        Resamples::Given(rows) => rows.iter().map(|rows| statistic(rows)).collect(),
        Resamples::Seeded { seed, count } => {
            let mut random = seeded_rng(seed);
            let mut draws = ResampleBuffers::new(units);
            (0..count).map(|_| statistic(draws.next(&mut random))).collect()
        }
    }
}

/// Sums `values` at `rows` in four independent lanes, for instruction-level parallelism. A row's
/// lane is its position modulo four, so the summation order is the same on every platform.
fn sum_at(values: &[f64], rows: &[u32]) -> f64 {
    let mut lanes = [0.0; 4];
    let (quads, rest) = rows.as_chunks::<4>();
    for quad in quads {
        for (lane, row) in lanes.iter_mut().zip(quad) {
            *lane += values[*row as usize];
        }
    }
    for (lane, row) in lanes.iter_mut().zip(rest) {
        *lane += values[*row as usize];
    }
    (lanes[0] + lanes[1]) + (lanes[2] + lanes[3])
}

/// Reusable buffers for drawing one resample.
struct ResampleBuffers {
    bytes: Vec<u8>,
    rows: Vec<u32>,
}

impl ResampleBuffers {
    fn new(units: usize) -> Self {
        Self { bytes: vec![0; 4 * units], rows: vec![0; units] }
    }

    /// Draws one uniform unit index per unit by multiplication and rejection (Lemire 2019), which
    /// is unbiased and avoids division on the common path.
    fn next(&mut self, random: &mut ChaCha8Rng) -> &[u32] {
        let bound = self.rows.len() as u32;
        random.fill_bytes(&mut self.bytes);

        let (words, _) = self.bytes.as_chunks::<4>();
        for (row, word) in self.rows.iter_mut().zip(words) {
            let mut product = u64::from(u32::from_le_bytes(*word)) * u64::from(bound);
            if (product as u32) < bound {
                let rejection_threshold = bound.wrapping_neg() % bound;
                while (product as u32) < rejection_threshold {
                    product = u64::from(random.next_u32()) * u64::from(bound);
                }
            }
            *row = (product >> 32) as u32;
        }
        &self.rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_sided_replicates_fall_back_to_percentiles() {
        let statistic = RatioOfSums::mean(vec![1.0, 2.0, 3.0]);
        let all_low = vec![vec![0, 0, 0], vec![0, 0, 1], vec![0, 1, 0]];
        let bootstrap = Bootstrap::of(&statistic, Resamples::Given(&all_low));
        let outcome = bootstrap.interval(0.05);
        assert!(!outcome.accelerated);
        assert!(outcome.interval.low >= 1.0 && outcome.interval.high < 2.0);
    }

    #[test]
    fn bootstrap_interval_is_determined_by_seed() {
        let statistic = RatioOfSums::mean((0..50).map(|i| f64::from(i * i)).collect());
        let of =
            |seed| Bootstrap::of(&statistic, Resamples::Seeded { seed, count: 500 }).interval(0.05);
        assert_eq!(of(7), of(7));
        assert_ne!(of(7), of(8));
    }

    #[test]
    fn bootstrap_draws_are_uniform() {
        let (mut random, mut draws, mut seen) =
            (seeded_rng(3), ResampleBuffers::new(7), [0_u32; 7]);
        for _ in 0..10_000 {
            for row in draws.next(&mut random) {
                seen[*row as usize] += 1;
            }
        }
        assert!(seen.iter().all(|count| count.abs_diff(10_000) < 400), "{seen:?}");
    }

    #[test]
    fn bootstrap_resamples_whole_clusters() {
        // With two clusters of opposite sums, every resample has one of three values.
        let statistic = RatioOfSums::ratio(vec![10.0, -10.0], vec![10.0, 10.0]);
        let bootstrap = Bootstrap::of(&statistic, Resamples::Seeded { seed: 1, count: 200 });
        assert!(bootstrap.sorted.iter().all(|value| [-1.0, 0.0, 1.0].contains(value)));
    }
}
