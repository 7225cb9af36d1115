//! A sequential test of whether a canary causes more than its share of errors while both revisions
//! serve traffic.

use serde::{Deserialize, Serialize};

use super::tail::ln_beta_upper;

/// The error returned for a traffic share that is not strictly between 0 and 1, where errors carry
/// no information.
#[derive(Debug, Clone, Copy, PartialEq, thiserror::Error)]
#[error(
    "a canary's traffic share must be strictly between 0 and 1, got {0}; if only one revision is serving, \
     watch its error rate instead"
)]
pub struct WeightError(pub f64);

/// A sequential test of whether the canary's error rate exceeds the stable revision's.
///
/// The test conditions on each error and asks whether the canary produced it. If both revisions
/// have the same error rate, that has probability w, the canary's traffic share. The evidence
/// against "at most w" is a uniform mixture, over all shares above w, of their likelihood ratios to
/// w (a truncated Beta with a = b = 1). It needs neither request counts nor an estimate of the base
/// rate. Each new weight starts a new factor, and the e-value is the product of the factors.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ErrorRatio {
    alpha: f64,
    /// The natural logarithm of the product of the factors for earlier weights.
    ln_before: f64,
    weight: f64,
    canary_errors: u64,
    errors: u64,
    /// Whether the e-value has ever reached 1/alpha.
    crossed: bool,
}

impl ErrorRatio {
    /// Creates a test at level `alpha` for a canary that receives the fraction `weight` of
    /// requests.
    pub fn new(weight: f64, alpha: f64) -> Result<Self, WeightError> {
        let weight = validate_weight(weight)?;
        Ok(Self { alpha, ln_before: 0.0, weight, canary_errors: 0, errors: 0, crossed: false })
    }

    /// Changes the canary's traffic share, starting with the next request.
    pub fn set_weight(&mut self, weight: f64) -> Result<(), WeightError> {
        let weight = validate_weight(weight)?;
        if weight != self.weight {
            self.ln_before += self.ln_factor();
            self.weight = weight;
            self.canary_errors = 0;
            self.errors = 0;
        }
        Ok(())
    }

    /// Records one error and returns whether the e-value has ever reached 1/alpha.
    pub fn observe(&mut self, from_canary: bool) -> bool {
        self.observe_many(u64::from(from_canary), u64::from(!from_canary))
    }

    /// Records both revisions' errors since the last call as a single observation, and returns
    /// whether the e-value has ever reached 1/alpha.
    pub fn observe_many(&mut self, canary: u64, stable: u64) -> bool {
        self.canary_errors += canary;
        self.errors += canary + stable;
        // The flag latches: once set, it stays set even if the e-value falls again.
        self.crossed |= self.ln_e_value() >= -self.alpha.ln();
        self.crossed
    }

    /// Returns the evidence that the canary fails more often. It starts at 1 and is significant at
    /// 1/alpha.
    pub fn e_value(&self) -> f64 {
        self.ln_e_value().exp()
    }

    /// Returns whether the e-value has ever reached 1/alpha.
    pub fn crossed(&self) -> bool {
        self.crossed
    }

    /// Returns the canary's errors and the total errors under the current weight.
    pub fn counts(&self) -> (u64, u64) {
        (self.canary_errors, self.errors)
    }

    fn ln_e_value(&self) -> f64 {
        self.ln_before + self.ln_factor()
    }

    /// Returns the natural logarithm of ∫_w¹ pᵏ(1−p)ⁿ⁻ᵏ dp / (1−w) / (wᵏ(1−w)ⁿ⁻ᵏ).
    fn ln_factor(&self) -> f64 {
        if self.errors == 0 {
            return 0.0;
        }
        let k = self.canary_errors as f64;
        let stable_errors = (self.errors - self.canary_errors) as f64;
        let w = self.weight;
        ln_beta_upper(k + 1.0, stable_errors + 1.0, w)
            - k * w.ln()
            - (stable_errors + 1.0) * (-w).ln_1p()
    }
}

fn validate_weight(weight: f64) -> Result<f64, WeightError> {
    if weight > 0.0 && weight < 1.0 { Ok(weight) } else { Err(WeightError(weight)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::test_random::Random;

    fn watch(weight: f64) -> ErrorRatio {
        ErrorRatio::new(weight, 0.01).expect("a share")
    }

    #[test]
    fn error_ratio_e_value_matches_closed_form_integral() {
        // One canary error gives ∫_w¹ p dp/(1−w)/w = (1+w)/(2w); one error of the stable revision
        // gives ½.
        let mut canary_error_watch = watch(0.2);
        canary_error_watch.observe(true);
        assert!((canary_error_watch.e_value() - 3.0).abs() < 1e-12);
        let mut other = watch(0.2);
        other.observe(false);
        assert!((other.e_value() - 0.5).abs() < 1e-12);
    }

    #[test]
    fn error_ratio_e_value_is_a_martingale_at_equal_rates() {
        let mut state = watch(0.3);
        for from_canary in [true, false, false, true, false] {
            let (mut up, mut down) = (state.clone(), state.clone());
            up.observe(true);
            down.observe(false);
            let next = 0.3 * up.e_value() + 0.7 * down.e_value();
            assert!((next - state.e_value()).abs() < 1e-12 * state.e_value());
            state.observe(from_canary);
        }
    }

    #[test]
    fn canary_weight_change_carries_e_value_forward() {
        let mut state = watch(0.2);
        state.observe(true);
        let before = state.e_value();
        state.set_weight(0.5).expect("a share");
        assert_eq!(state.e_value(), before);
        state.observe(true);
        assert!((state.e_value() - before * 1.5).abs() < 1e-12);
        assert!(state.set_weight(1.0).is_err() && ErrorRatio::new(f64::NAN, 0.01).is_err());
    }

    #[test]
    fn equal_revisions_are_rarely_rolled_back() {
        // Simulate 1,000 canaries at 10% of the traffic, each over 500 errors (100,000 requests at
        // 0.5%), checking after every error.
        let mut random = Random::new(11);
        let crossed = (0..1000)
            .filter(|_| {
                let mut state = watch(0.1);
                (0..500).any(|_| state.observe(random.chance(0.1)))
            })
            .count();
        assert!(crossed <= 19, "{crossed} of 1000 at alpha 0.01");
    }

    #[test]
    fn a_tenfold_error_rate_is_found_in_seconds() {
        // Error rates of 5% and 0.5%, with the canary receiving 10% of 200 requests per second.
        let mut random = Random::new(5);
        let mut seconds: Vec<f64> = (0..301)
            .map(|_| {
                let mut state = watch(0.1);
                let mut requests = 0;
                while !state.crossed() {
                    requests += 1;
                    let from_canary = random.chance(0.1);
                    if random.chance(if from_canary { 0.05 } else { 0.005 }) {
                        state.observe(from_canary);
                    }
                }
                f64::from(requests) / 200.0
            })
            .collect();
        seconds.sort_by(f64::total_cmp);
        assert!(seconds[150] < 5.0, "median {}", seconds[150]);
    }

    #[test]
    fn error_ratio_state_round_trips_through_json() {
        let mut state = watch(0.2);
        for i in 0..9 {
            state.observe(i % 3 == 0);
        }
        let text = serde_json::to_string(&state).expect("plain data");
        assert_eq!(serde_json::from_str::<ErrorRatio>(&text).expect("its own text"), state);
    }
}
