//! Sequential tests that monitor a canary's errors and may be checked after every request.
//!
//! Both tests are e-processes: under the null hypothesis, the e-value has expectation at most 1 at
//! every stopping time. The probability that it ever reaches 1/alpha (a false alarm) is therefore
//! at most alpha (Ville's inequality).

mod error_rate;
mod error_ratio;
mod tail;

pub use error_rate::ErrorRate;
pub use error_ratio::{ErrorRatio, WeightError};

/// The default significance level (false-alarm rate) of the canary tests.
pub const WATCH_ALPHA: f64 = 0.01;
