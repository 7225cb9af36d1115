//! A sequential test of whether a revision's error rate exceeds a limit.

use serde::{Deserialize, Serialize};

/// The approximate number of recent requests that determine the stake, so that a revision that
/// degrades after a long healthy period is detected quickly.
const MEMORY_REQUESTS: f64 = 500.0;
/// The prior error rate, as a multiple of the limit.
const PRIOR_RATIO: f64 = 5.0;
/// The weight of the prior, in requests.
const PRIOR_REQUESTS: f64 = 20.0;

/// A sequential test (a betting e-process) of the null hypothesis that at most a fraction p₀ of
/// requests fail.
///
/// The e-value is E = ∏(1 + λᵢ(xᵢ − p₀)), where xᵢ is 1 for an error and the stake `0 ≤ λᵢ < 1/p₀`
/// is fixed before request i. The stake is the Kelly bet for a lower bound on the recent error
/// rate. It is 0 while that bound is below p₀, so healthy periods do not reduce the e-value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ErrorRate {
    alpha: f64,
    limit: f64,
    /// The natural logarithm of the e-value.
    ln_e: f64,
    /// Exponentially decayed counts.
    recent_errors: f64,
    recent_requests: f64,
    errors: u64,
    requests: u64,
    /// Whether the e-value has ever reached 1/alpha.
    crossed: bool,
}

impl ErrorRate {
    /// Creates a test at level `alpha` for the limit p₀, which is clamped to `[1e-6, 0.999]`.
    pub fn new(limit: f64, alpha: f64) -> Self {
        let limit = if limit.is_finite() { limit.clamp(1e-6, 0.999) } else { 0.999 };
        Self {
            alpha,
            limit,
            ln_e: 0.0,
            recent_errors: 0.0,
            recent_requests: 0.0,
            errors: 0,
            requests: 0,
            crossed: false,
        }
    }

    /// Creates the test for a revision that serves all traffic: p₀ is the larger of 1% and the old
    /// revision's error rate.
    pub fn alone(old_errors: u64, old_requests: u64, alpha: f64) -> Self {
        let old_rate =
            if old_requests == 0 { 0.0 } else { old_errors as f64 / old_requests as f64 };
        Self::new(old_rate.max(0.01), alpha)
    }

    /// Records one request and returns whether the e-value has ever reached 1/alpha.
    pub fn observe(&mut self, is_error: bool) -> bool {
        let stake = self.stake();
        let x = f64::from(u8::from(is_error));
        self.ln_e += (stake * (x - self.limit)).ln_1p();

        let decay = 1.0 - 1.0 / MEMORY_REQUESTS;
        self.recent_errors = self.recent_errors * decay + x;
        self.recent_requests = self.recent_requests * decay + 1.0;
        self.errors += u64::from(is_error);
        self.requests += 1;

        self.crossed |= self.ln_e >= -self.alpha.ln();
        self.crossed
    }

    /// Returns the evidence that the rate exceeds the limit. It starts at 1 and is significant at
    /// 1/alpha.
    pub fn e_value(&self) -> f64 {
        self.ln_e.exp()
    }

    /// Returns whether the e-value has ever reached 1/alpha.
    pub fn crossed(&self) -> bool {
        self.crossed
    }

    /// Returns the limit p₀.
    pub fn limit(&self) -> f64 {
        self.limit
    }

    /// Returns the numbers of errors and requests observed.
    pub fn counts(&self) -> (u64, u64) {
        (self.errors, self.requests)
    }

    /// Returns the stake λ for the next request, using only past observations.
    fn stake(&self) -> f64 {
        let p0 = self.limit;
        let prior = (PRIOR_RATIO * p0).min((1.0 + p0) / 2.0);
        let n = self.recent_requests + PRIOR_REQUESTS;
        let rate = (self.recent_errors + prior * PRIOR_REQUESTS) / n;
        // Subtract one standard error, because betting on noise loses evidence at every
        // observation.
        let rate_lower_bound = rate - (p0 * (1.0 - p0) / n).sqrt();
        // The Kelly stake for rate p is (p − p₀)/(p₀(1−p₀)); `p < 1` keeps it below 1/p₀.
        (rate_lower_bound.min(0.999_999) - p0).max(0.0) / (p0 * (1.0 - p0))
    }
}

#[cfg(test)]
mod tests {
    use runyard_testkit::case_count;

    use super::*;
    use crate::stats::test_random::Random;

    #[test]
    fn error_rate_e_value_is_a_martingale_at_the_limit() {
        let mut state = ErrorRate::new(0.05, 0.01);
        for is_error in [true, false, true, true, false, false] {
            let (mut up, mut down) = (state.clone(), state.clone());
            up.observe(true);
            down.observe(false);
            let next = 0.05 * up.e_value() + 0.95 * down.e_value();
            assert!((next - state.e_value()).abs() < 1e-12 * state.e_value());
            assert!(state.stake() < 1.0 / 0.05);
            state.observe(is_error);
        }
    }

    #[test]
    fn error_rate_at_the_limit_rarely_raises_false_alarm() {
        let mut random = Random::new(23);
        let canaries = case_count(100, 400);
        let crossed = (0..canaries)
            .filter(|_| {
                let mut state = ErrorRate::new(0.01, 0.01);
                (0..10_000).any(|_| state.observe(random.chance(0.01)))
            })
            .count();
        // Allow 1% plus three standard errors.
        let expected = 0.01 * f64::from(canaries);
        let limit = expected + 3.0 * (0.99 * expected).sqrt();
        assert!(crossed as f64 <= limit, "{crossed} of {canaries} at alpha 0.01");
    }

    #[test]
    fn twenty_percent_error_rate_is_detected_quickly_even_after_healthy_traffic() {
        let mut random = Random::new(29);
        for healthy in [0, 1_000, 20_000] {
            let mut needed: Vec<u32> = (0..51)
                .map(|_| {
                    let mut state = ErrorRate::alone(3, 10_000, 0.01);
                    assert_eq!(state.limit(), 0.01);
                    for _ in 0..healthy {
                        state.observe(random.chance(0.001));
                    }
                    (1..).find(|_| state.observe(random.chance(0.2))).expect("endless")
                })
                .collect();
            needed.sort_unstable();
            // That is half a second of traffic at 200 requests per second.
            assert!(needed[25] <= 100, "after {healthy}: {} requests", needed[25]);
        }
    }
}
