//! Decides whether a trial continues when it reaches a *rung*: a training step at which trials are
//! compared. Each rung is `eta` times the one before, and ASHA lets the best `1/eta` continue.

use runyard_pipeline_model::{EarlyStop, EarlyStopKind};

/// The maximum number of rungs, which bounds what the replicated state holds for a trial.
const RUNGS_MAX: usize = 24;
/// The median rule stops nothing at a rung until this many other trials have reached it.
const MEDIAN_TRIALS_MIN: usize = 4;

/// Returns the steps at which trials are compared, in ascending order.
pub fn rungs(rule: &EarlyStop) -> Vec<u64> {
    let eta = u64::from(rule.eta.max(2));
    std::iter::successors(Some(rule.min_step.max(1)), |step| step.checked_mul(eta))
        .take_while(|step| rule.max_step.is_none_or(|max| *step < max))
        .take(RUNGS_MAX)
        .collect()
}

/// Returns whether to stop a trial that has reached a rung with this loss.
/// `other_losses` are the losses with which other trials reached that rung. A tie continues.
pub fn should_stop(rule: &EarlyStop, loss: f64, other_losses: &[f64]) -> bool {
    if !loss.is_finite() {
        return true;
    }

    let better_count = other_losses.iter().filter(|other| **other < loss).count();
    match rule.kind {
        EarlyStopKind::Asha => {
            better_count >= ((other_losses.len() + 1) / rule.eta.max(2) as usize).max(1)
        }
        EarlyStopKind::Median => {
            other_losses.len() >= MEDIAN_TRIALS_MIN && 2 * better_count > other_losses.len()
        }
    }
}
