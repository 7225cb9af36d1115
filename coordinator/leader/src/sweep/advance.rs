//! Decides the next step of each running sweep.
//!
//! A sweep's *origin* is what it starts from, and is `None` until it has started. A *rung* is a
//! training step at which the early stopping rule compares trials.

use runyard_state::entity::{Run, Task};
use runyard_state::{AdvanceSweep, Command, State, SweepStep};
use runyard_types::TimestampMs;

use super::repeated_failure::repeated_failure;
use super::store::{EmptyStore, SweepStore};
use super::summary::{SweepSummary, summarize_sweep};
use super::{conclude, early_stop, new_trials, origin};
use crate::soft_state::LeaderSoftState;

/// Returns the next step of every running sweep that has one, for a leader without an archive or a
/// cache of sweeps.
pub fn advance_sweeps(
    soft_state: &LeaderSoftState,
    state: &State,
    now: TimestampMs,
) -> Vec<Command> {
    let sweeps = state.running_sweeps();
    sweeps.filter_map(|task| advance_sweep(soft_state, state, task, now, &EmptyStore)).collect()
}

/// Returns the next step of the running sweep `task`, or `None` if it has to wait for its trials.
/// The answer changes with the state, with workers' reports, and, under a budget, with the time.
pub fn advance_sweep(
    soft_state: &LeaderSoftState,
    state: &State,
    task: &Task,
    now: TimestampMs,
    store: &dyn SweepStore,
) -> Option<Command> {
    let (run, _) = state.run_and_tune_of(task)?;
    let summary = summarize_sweep(state, run, task.stage.as_ref()?, now)?;
    let step = match summary.sweep.origin {
        None => origin::start_step(state, run, &summary, store),
        Some(_) => next_step(soft_state, state, run, &summary, store),
    }?;

    let advance = AdvanceSweep { task: task.key.clone(), revision: summary.sweep.revision, step };
    Some(Command::AdvanceSweep(Box::new(advance)))
}

fn next_step(
    soft_state: &LeaderSoftState,
    state: &State,
    run: &Run,
    summary: &SweepSummary<'_>,
    store: &dyn SweepStore,
) -> Option<SweepStep> {
    if let Some(failure) = conclude::missing_metric_failure(summary) {
        return Some(failure);
    }
    if run.definition_of(summary.task).is_some_and(|stage| stage.needs_single_run)
        && let Some(failure) = conclude::ambiguous_score_failure(summary)
    {
        return Some(failure);
    }
    if summary.is_over_budget() && summary.trials.iter().any(|trial| trial.task.is_unstarted()) {
        let reason = "the sweep's GPU budget is used up".to_owned();
        return Some(SweepStep::DropUnstarted { reason });
    }

    let slots = state.free_trial_slots(summary.task) as usize;
    let first_failed = repeated_failure(summary);
    if first_failed.is_none()
        && let Some(step) = new_trials::search_step(run, summary, slots, store)
    {
        return Some(step);
    }
    if summary.trials.iter().any(|trial| trial.status.is_open()) {
        return early_stop::record_rungs_step(soft_state, summary);
    }
    if let Some(trial) = first_failed {
        return Some(conclude::give_up(summary, trial));
    }
    // Until now, a trial with all its runs could still have won.
    if let Some(failure) = conclude::missing_runs_failure(summary) {
        return Some(failure);
    }

    match state.open_trials(summary.task) {
        0 => new_trials::confirmation_step(summary, slots)
            .or_else(|| Some(conclude::conclude(summary))),
        // Only confirmation runs (repeats of the best trial) are open. If the user has added trials
        // to the sweep, these may be waiting for their slots.
        _ if slots == 0 => None,
        _ => new_trials::confirmation_step(summary, slots),
    }
}
