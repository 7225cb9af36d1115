//! Confidence intervals for a single proportion.
//!
//! `tail` is the error probability on each side: 0.025 gives a two-sided 95% interval.

use super::dist::{beta_quantile, normal_quantile_upper};
use super::interval::Interval;

/// Returns Wilson's score interval (Wilson 1927) for `successes` out of `n` ≥ 1. Its bounds lie in
/// `[0, 1]`, and it remains valid at 0 and n successes, where the Wald interval has zero width.
pub fn wilson(successes: u64, n: u64, tail: f64) -> Interval {
    wilson_at_z(successes, n, normal_quantile_upper(tail))
}

/// Returns the [`wilson`] interval for a given z value.
pub(crate) fn wilson_at_z(successes: u64, n: u64, z: f64) -> Interval {
    let (n, p) = (n as f64, successes as f64 / n as f64);
    if z.is_infinite() {
        return Interval { low: 0.0, high: 1.0 };
    }

    let denominator = 1.0 + z * z / n;
    let centre = (p + z * z / (2.0 * n)) / denominator;
    let half_width = z * (p * (1.0 - p) / n + z * z / (4.0 * n * n)).sqrt() / denominator;

    // The bounds at 0 and n successes are exact; do not let rounding leave them off by 1e-17.
    let low = if successes == 0 { 0.0 } else { (centre - half_width).max(0.0) };
    let high = if p == 1.0 { 1.0 } else { (centre + half_width).min(1.0) };
    Interval { low, high }
}

/// Returns the exact Clopper-Pearson interval (1934) for `successes` out of `n` ≥ 1. Its coverage
/// is never below nominal, so it is wider. Suited to safety gates with few or no failures.
pub fn clopper_pearson(successes: u64, n: u64, tail: f64) -> Interval {
    let (x, failures) = (successes as f64, (n - successes) as f64);
    let low = if successes == 0 { 0.0 } else { beta_quantile(tail, x, failures + 1.0) };
    let high = if successes == n { 1.0 } else { beta_quantile(1.0 - tail, x + 1.0, failures) };
    Interval { low, high }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clopper_pearson_upper_bound_for_zero_of_thirty_matches_reference() {
        let interval = clopper_pearson(0, 30, 0.025);
        assert_eq!(interval.low, 0.0);
        assert!((interval.high - 0.1157).abs() < 5e-5, "{}", interval.high);
    }

    #[test]
    fn proportion_intervals_are_symmetric_in_successes_and_failures() {
        for (x, n) in [(0, 5), (1, 7), (40, 41), (17, 899)] {
            for interval in [wilson, clopper_pearson] {
                let (a, b) = (interval(x, n, 0.05), interval(n - x, n, 0.05));
                assert!((a.low - (1.0 - b.high)).abs() < 1e-12);
                assert!((a.high - (1.0 - b.low)).abs() < 1e-12);
            }
        }
    }
}
