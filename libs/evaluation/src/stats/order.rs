//! Quantiles and their distribution-free intervals.

use super::dist::binomial_cdf;
use super::interval::Interval;

/// Returns the `q` quantile of sorted values by linear interpolation (type 7). `sorted` must not be
/// empty.
pub fn quantile(sorted: &[f64], q: f64) -> f64 {
    let position = q * (sorted.len() - 1) as f64;
    let below = (position.floor() as usize).min(sorted.len() - 1);
    let above = (below + 1).min(sorted.len() - 1);
    let fraction = position - below as f64;

    // Skip interpolation between equal neighbours, so that ties stay exact.
    if fraction == 0.0 || sorted[below] == sorted[above] {
        return sorted[below];
    }
    sorted[below] + (sorted[above] - sorted[below]) * fraction
}

/// Returns the confidence interval for the `q` quantile from two order statistics.
///
/// The number X of values below the true quantile follows Binomial(n, q). The upper bound is the
/// smallest X₍k₎ with P(X ≤ k−1) ≥ 1 − tail, and the lower bound is the largest X₍k₎ with P(X ≤
/// k−1) ≤ tail. A bound that n values cannot provide is infinite: a 95% bound for the 95th
/// percentile needs 59 values.
pub fn quantile_interval(sorted: &[f64], q: f64, tail: f64) -> Interval {
    let n = sorted.len() as u64;
    // The CDF increases with k, so both bounds can be found by bisection.
    let first_index_reaching = |target: f64, is_strict: bool| {
        let (mut low, mut high) = (0, n);
        while low < high {
            let k = (low + high) / 2;
            let cdf = binomial_cdf(k, n, q);
            let has_reached = if is_strict { cdf > target } else { cdf >= target };
            if has_reached { high = k } else { low = k + 1 }
        }
        low
    };

    // Indices are 0-based, so X₍k₎ is `sorted[k − 1]`, and the search returns k − 1.
    let upper_index = first_index_reaching(1.0 - tail, false);
    let lower_rank = first_index_reaching(tail, true);
    Interval {
        low: if lower_rank == 0 { f64::NEG_INFINITY } else { sorted[lower_rank as usize - 1] },
        high: sorted.get(upper_index as usize).copied().unwrap_or(f64::INFINITY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_95th_percentile_needs_59_values() {
        let of = |n: u32| {
            let values: Vec<f64> = (0..n).map(f64::from).collect();
            quantile_interval(&values, 0.95, 0.05)
        };
        assert_eq!(of(58).high, f64::INFINITY);
        assert_eq!(of(59).high, 58.0);
        assert!(of(58).low > 40.0);
    }

    #[test]
    fn quantile_upper_bound_is_the_tightest_that_reaches_confidence_level() {
        // The coverage of the upper bound is `P(X <= k-1)`. It must reach the confidence level, and
        // the next smaller order statistic must not.
        let n = 200;
        let values: Vec<f64> = (0..n).map(f64::from).collect();
        let upper = quantile_interval(&values, 0.9, 0.05).high as u64;
        assert!(binomial_cdf(upper, 200, 0.9) >= 0.95);
        assert!(binomial_cdf(upper - 1, 200, 0.9) < 0.95);
    }
}
