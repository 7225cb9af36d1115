//! Hyperparameter sweeps: the leader's decisions, and the summary of a sweep's trials.

mod advance;
mod conclude;
mod early_stop;
mod new_trials;
mod origin;
pub(crate) mod outputs;
mod repeated_failure;
mod replay;
mod store;
mod summary;
#[cfg(test)]
mod tests;
mod trial;
mod warnings;

pub use advance::{advance_sweep, advance_sweeps};
pub use origin::earlier_sweep;
pub use replay::{RememberedTrial, trials_to_remember, with_final_sweep_limits};
pub use runyard_tuning::ConfirmedScore;
pub use runyard_types::states::TrialStatus;
pub use store::{KeyWithFiles, SweepStore};
pub use summary::{BestTrialSummary, SweepSummary, summarize_sweep};
pub use trial::TrialSummary;
