//! Sequential tests that compare a revision with its predecessor and may be checked after every
//! request. [`RevisionMonitor`] runs them on the observations that [`WatchSampler`] selects.
//!
//! All tests are e-processes: under the null hypothesis, the e-value has expectation at most 1 at
//! every stopping time. The probability that it ever reaches 1/alpha (a false alarm) is therefore
//! at most alpha (Ville's inequality).

mod bet;
mod error_rate;
mod error_ratio;
mod error_signal;
mod event;
mod feedback_difference;
mod finding;
mod frozen;
mod measure;
mod monitor;
mod report;
mod sampler;
mod side_by_side;
mod tail;
mod value_signal;

pub use bet::EventCount;
pub use error_rate::ErrorRate;
pub use error_ratio::{ErrorRatio, WeightError};
pub use event::WatchValue;
pub use feedback_difference::{FeedbackDifference, FeedbackSums, ScoreSums};
pub use measure::SignalKey;
pub use monitor::{MonitorSpec, RevisionMonitor, WatchBaseline};
pub use report::WatchSignal;
pub use sampler::{SampleKind, SampleRole, WatchSampler};

/// The default significance level (false-alarm rate) of the canary tests.
pub const WATCH_ALPHA: f64 = 0.01;
