//! The decisions of a hyperparameter sweep: which point to try, which trial to stop, and what the
//! trials show.
//!
//! Invariant: nothing here uses a clock, I/O or external randomness. A point is a function of the
//! sweep's settings, the trial's number and the earlier trials. Logarithms may differ in the last
//! bit between machines, so the leader samples, and proposes the resulting values.

mod axis;
mod early_stop;
mod importance;
mod parzen;
mod random;
mod sampler;
mod score;
mod space;
mod tpe;
mod trial;

pub use early_stop::{rungs, should_stop};
pub use importance::{StoppedEarly, importance};
pub use random::trial_seed;
pub use sampler::Sampler;
pub use score::{ConfirmedScore, confirmed_score};
pub use trial::{Trial, TrialOutcome};
