//! Recognizes a sweep whose trials fail whatever their values are, as after a typo in the script.
//!
//! Some values may crash too, such as a large batch, and often with the same exit status. Those trials
//! also end first. The rule therefore goes by the trials' numbers, and wants varied values.

use std::collections::BTreeSet;

use runyard_state::entity::{Task, TaskState};
use runyard_types::states::TrialStatus;

use super::summary::SweepSummary;
use super::trial::TrialSummary;

/// The number of first trials that must fail, if they cover every short list of values.
const FAILURES_MIN: usize = 8;
/// The number of first trials that suffices without that. A longer list is not short.
const FAILURES_MAX: usize = 20;

/// Returns the first trial, if the first trials all failed in the same way and no other has ended
/// differently. The sweep then starts no further trial, and fails once the open ones have.
pub(super) fn repeated_failure<'a, 'b>(
    summary: &'a SweepSummary<'b>,
) -> Option<&'a TrialSummary<'b>> {
    // A user who continues the sweep has seen the error.
    let sweep = summary.sweep;
    if sweep.is_continued || sweep.trials_created >= sweep.trials_max {
        return None;
    }

    let trials = || summary.trials.iter().filter(|trial| trial.status != TrialStatus::Abandoned);
    let first = trials().next()?;
    let mut ended = trials().filter(|trial| !trial.status.is_open());
    if !ended.all(|trial| failed_alike(trial.task, first.task)) {
        return None;
    }

    let failed: Vec<_> = trials().take_while(|trial| !trial.status.is_open()).collect();
    let is_conclusive = failed.len() >= FAILURES_MAX
        || failed.len() >= FAILURES_MIN && covers_short_lists(summary, &failed);
    is_conclusive.then_some(first)
}

fn failed_alike(task: &Task, other: &Task) -> bool {
    let exit = |task: &Task| {
        let exit = task.attempts.last()?.exit.as_ref()?;
        Some((exit.code, exit.signal, exit.oom))
    };
    // A reason may quote a figure, such as the peak of memory.
    let is_alike = exit(task).is_some() && exit(task) == exit(other) || task.reason == other.reason;
    task.state == TaskState::Failed && is_alike
}

/// Returns whether `trials` have tried every value of each hyperparameter that has only a few.
fn covers_short_lists(summary: &SweepSummary<'_>, trials: &[&TrialSummary<'_>]) -> bool {
    summary.tune.parameters.iter().all(|parameter| {
        let values = parameter.distribution.grid_values().unwrap_or_default();
        let name = parameter.name.as_str();
        let tried: BTreeSet<_> =
            trials.iter().filter_map(|trial| trial.task.param_values.get(name)).collect();
        values.len() > FAILURES_MAX || tried.len() >= values.len()
    })
}
