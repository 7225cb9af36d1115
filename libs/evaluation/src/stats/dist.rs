//! Quantiles and tail probabilities of the distributions that this crate uses, built on `statrs`.
//!
//! Quantiles are refined by Newton steps on the CDF, because the library's own inverses are
//! accurate to only about eight digits.

use statrs::distribution::{Beta, Continuous, ContinuousCDF, Normal, StudentsT};
use statrs::function::beta::beta_reg;

fn standard_normal() -> Normal {
    Normal::new(0.0, 1.0).expect("the standard deviation 1 is positive")
}

fn students_t(df: f64) -> StudentsT {
    StudentsT::new(0.0, 1.0, df).expect("callers pass at least one degree of freedom")
}

/// Returns the standard normal CDF, Φ(x).
pub(crate) fn normal_cdf(x: f64) -> f64 {
    standard_normal().cdf(x)
}

/// Returns the standard normal quantile, Φ⁻¹(p), which is infinite at 0 and 1.
pub(crate) fn normal_quantile(p: f64) -> f64 {
    if p <= 0.0 {
        return f64::NEG_INFINITY;
    }
    if p >= 1.0 {
        return f64::INFINITY;
    }
    standard_normal().inverse_cdf(p)
}

/// Returns the z value with upper tail probability `tail`, such as 1.645 for 0.05.
pub fn normal_quantile_upper(tail: f64) -> f64 {
    -normal_quantile(tail)
}

/// Returns the t value with upper tail probability `tail`, for `df` ≥ 1 degrees of freedom.
pub fn student_quantile_upper(tail: f64, df: f64) -> f64 {
    if tail <= 0.0 {
        return f64::INFINITY;
    }
    if tail >= 1.0 {
        return f64::NEG_INFINITY;
    }

    let t = students_t(df);
    let mut x = t.inverse_cdf(tail);
    for _ in 0..3 {
        let step = (t.cdf(x) - tail) / t.pdf(x);
        if !step.is_finite() {
            break;
        }
        x -= step;
    }
    -x
}

/// Returns P(T > x) for Student's t distribution.
pub(crate) fn student_sf(x: f64, df: f64) -> f64 {
    students_t(df).sf(x)
}

/// Returns the `p` quantile of Beta(a, b). Both shapes must be positive.
pub(crate) fn beta_quantile(p: f64, a: f64, b: f64) -> f64 {
    if p <= 0.0 {
        return 0.0;
    }
    if p >= 1.0 {
        return 1.0;
    }

    let beta = Beta::new(a, b).expect("callers pass positive shapes");
    // Bisect first, because for extreme shapes the library's starting point can lie outside the
    // basin of convergence.
    let (mut low, mut high) = (0.0, 1.0);
    for _ in 0..50 {
        let middle = (low + high) / 2.0;
        if beta_reg(a, b, middle) < p { low = middle } else { high = middle }
    }

    let mut x = (low + high) / 2.0;
    for _ in 0..3 {
        let next = x - (beta_reg(a, b, x) - p) / beta.pdf(x);
        if !(next > 0.0 && next < 1.0) {
            break;
        }
        x = next;
    }
    x
}

/// Returns the CDF of Beta(a, b) at `x` in `[0, 1]`. A shape of 0 or less puts all mass at that end.
pub(crate) fn beta_cdf(a: f64, b: f64, x: f64) -> f64 {
    match (a > 0.0, b > 0.0) {
        (true, true) => beta_reg(a, b, x),
        (true, false) => 0.0,
        (false, _) => 1.0,
    }
}

/// Returns P(X ≤ k) for X ~ Binomial(n, p).
pub(crate) fn binomial_cdf(k: u64, n: u64, p: f64) -> f64 {
    if k >= n {
        return 1.0;
    }
    beta_reg((n - k) as f64, k as f64 + 1.0, 1.0 - p)
}
