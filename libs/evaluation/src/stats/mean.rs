//! Sample means and the t-test.

use super::dist::{student_quantile_upper, student_sf};
use super::interval::Interval;

/// The size, mean and spread of a sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MeanSummary {
    /// The number of values.
    pub n: usize,
    /// The sample mean.
    pub mean: f64,
    /// The sample standard deviation, with n − 1 in the denominator; 0 for a single value.
    pub sd: f64,
    /// The moment skewness; 0 when all values are equal.
    pub skewness: f64,
}

/// The result of a t-test of a mean against a fixed value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TTest {
    /// The t statistic.
    pub t: f64,
    /// Degrees of freedom, n − 1.
    pub df: f64,
    /// The two-sided p-value.
    pub p: f64,
}

impl MeanSummary {
    /// Summarises `values` in two passes, summing in the given order. Returns `None` if there are
    /// no values.
    pub fn of(values: &[f64]) -> Option<Self> {
        if values.is_empty() {
            return None;
        }

        let n = values.len() as f64;
        let mean = values.iter().sum::<f64>() / n;
        let (mut squares, mut cubes) = (0.0, 0.0);
        for value in values {
            let deviation = value - mean;
            squares += deviation * deviation;
            cubes += deviation * deviation * deviation;
        }

        let variance = squares / n;
        let skewness = if variance > 0.0 { cubes / n / (variance * variance.sqrt()) } else { 0.0 };
        let sd = if values.len() < 2 { 0.0 } else { (squares / (n - 1.0)).sqrt() };

        // The mean of identical values is rounded, so their spread could come out as 1e-17 instead
        // of 0.
        let is_constant = values.iter().all(|value| *value == values[0]);
        Some(Self {
            n: values.len(),
            mean: if is_constant { values[0] } else { mean },
            sd: if is_constant { 0.0 } else { sd },
            skewness: if is_constant { 0.0 } else { skewness },
        })
    }

    /// Returns the standard error of the mean.
    pub fn se(&self) -> f64 {
        self.sd / (self.n as f64).sqrt()
    }

    /// Tests the mean against `null`; on paired differences this is the paired t-test. Returns
    /// `None` if there are fewer than two values or all are equal.
    pub fn t_test(&self, null: f64) -> Option<TTest> {
        if self.n < 2 || self.sd == 0.0 {
            return None;
        }
        let df = self.n as f64 - 1.0;
        let t = (self.mean - null) / self.se();
        Some(TTest { t, df, p: (2.0 * student_sf(t.abs(), df)).min(1.0) })
    }

    /// Returns Student's t interval for the mean, or `None` whenever [`MeanSummary::t_test`] does.
    /// `tail` is the probability in each tail.
    pub fn t_interval(&self, tail: f64) -> Option<Interval> {
        if self.n < 2 || self.sd == 0.0 {
            return None;
        }
        let half_width = student_quantile_upper(tail, self.n as f64 - 1.0) * self.se();
        Some(Interval { low: self.mean - half_width, high: self.mean + half_width })
    }
}
