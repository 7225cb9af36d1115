//! Checks sweeps against the simulation's own knowledge of what their trials must report.

use std::collections::BTreeSet;

use runyard_leader::sweep::{TrialStatus, summarize_sweep};
use runyard_state::entity::{ResolvedSource, Task, TaskState, Trial};
use runyard_state::{ApplyResult, EventKind, State};
use runyard_types::TaskKey;

use crate::summary::ResearchCounts;
use crate::trial::TrialInputs;

/// Checks every sweep that runs before or after one log entry.
pub(crate) fn check_entry(
    (before, after): (&State, &State),
    applied: &[ApplyResult],
    counts: &mut ResearchCounts,
) -> Result<(), String> {
    let events = || applied.iter().flat_map(|one| &one.events).map(|event| &event.kind);
    let running = before.running_sweeps().chain(after.running_sweeps());
    for key in running.map(|task| &task.key).collect::<BTreeSet<_>>() {
        let is_extended = events()
            .any(|kind| matches!(kind, EventKind::SweepExtended { task, .. } if task == key));
        check_trials(before, after, key, is_extended)
            .map_err(|why| format!("sweep {key} {why}"))?;
    }
    for kind in events() {
        let of_trial = |key| u64::from(after.tasks.get(key).is_some_and(|it| it.trial().is_some()));
        match kind {
            EventKind::TaskRestored { task, .. } => {
                after.tasks.get(task).map_or(Ok(()), |task| check_winner(after, task, counts))?;
            }
            EventKind::TaskFinished { task, .. } => {
                let Some(task) = after.tasks.get(task) else { continue };
                check_trial_result(after, task, counts)?;
                check_winner(after, task, counts)?;
            }
            EventKind::TaskQueued { task, .. } => check_best_is_used(after, task, counts)?,
            EventKind::AttemptPreempted { task, .. } => counts.trials_preempted += of_trial(task),
            EventKind::AttemptFinished { task, reason, .. }
                if reason.contains(" was lost") || reason.contains("the host went down") =>
            {
                counts.trials_lost += of_trial(task);
            }
            EventKind::SweepExtended { .. } => counts.extended += 1,
            EventKind::SweepStopped { .. } => counts.stopped += 1,
            EventKind::QuotaSet { weight: Some(2..), .. } => counts.weights_set += 1,
            _ => {}
        }
    }
    Ok(())
}

/// Returns a sweep's trials and confirmation runs, in the order of their numbers.
fn trials<'a>(state: &'a State, sweep: &'a TaskKey) -> impl Iterator<Item = &'a Task> {
    let run = sweep.run().and_then(|run| state.run(&sweep.project, run));
    let tasks = run.into_iter().flat_map(|run| state.tasks_of(run)).map(|task| &**task);
    tasks.filter(|task| task.key.parent == sweep.parent && task.key.index.is_some())
}

fn is_confirmation(task: &Task) -> bool {
    task.key.index >= Some(Trial::FIRST_CONFIRMATION)
}

/// Checks that trials are numbered in order, keep their inputs, and stay within the sweep's limits.
fn check_trials(
    before: &State,
    after: &State,
    key: &TaskKey,
    is_extended: bool,
) -> Result<(), String> {
    let task = after.tasks.get(key).ok_or("is gone")?;
    let ((_, tune), sweep) = after.run_and_tune_of(task).zip(task.sweep()).ok_or("is no sweep")?;
    let limit =
        before.tasks.get(key).and_then(|task| task.sweep()).map_or(tune.trials, |it| it.trials_max);
    if sweep.trials_max != limit && !is_extended {
        return Err(format!(
            "went from {limit} to {} trials without an extension",
            sweep.trials_max
        ));
    }
    for was in trials(before, key) {
        let (then, now) =
            (TrialInputs::of(was), after.tasks.get(&was.key).and_then(|is| TrialInputs::of(is)));
        if then != now {
            return Err(format!("changed {} from {then:?} to {now:?}", was.key));
        }
    }
    let searching = trials(after, key).filter(|task| !is_confirmation(task));
    let numbers: Vec<u32> = searching.filter_map(|task| task.key.index).collect();
    if numbers.len() > sweep.trials_max as usize
        || numbers.iter().zip(0..).any(|(is, due)| *is != due)
    {
        return Err(format!(
            "may have {} trials, and has the trials {numbers:?}",
            sweep.trials_max
        ));
    }
    let open = trials(after, key).filter(|task| !task.state.is_final()).count();
    if open > tune.parallel as usize {
        return Err(format!("has {open} open trials, and `parallel` is {}", tune.parallel));
    }
    Ok(())
}

/// Checks that a finished trial has the score of its inputs, and counts as bad only if they are.
fn check_trial_result(
    state: &State,
    task: &Task,
    counts: &mut ResearchCounts,
) -> Result<(), String> {
    let Some(((run, tune), inputs)) = state.run_and_tune_of(task).zip(TrialInputs::of(task)) else {
        return Ok(());
    };
    let stage = task.stage.as_ref();
    let summary = stage.and_then(|stage| summarize_sweep(state, run, stage, state.clock.wall));
    let summary = summary.ok_or_else(|| format!("the sweep of {} has no summary", task.key))?;
    let Some(trial) = summary.trials.iter().find(|trial| trial.task.key == task.key) else {
        return Ok(());
    };
    let due = inputs.valid_loss().map(|loss| tune.metric.value(loss));
    let (is_right, count) = match trial.status {
        TrialStatus::Complete => (due.is_some() && trial.value == due, &mut counts.trials_complete),
        TrialStatus::Failed => (due.is_none(), &mut counts.trials_failed),
        TrialStatus::Stopped => (tune.early_stop.is_some(), &mut counts.trials_stopped),
        TrialStatus::Pending | TrialStatus::Running | TrialStatus::Abandoned => return Ok(()),
    };
    *count += 1;
    is_right.then_some(()).ok_or_else(|| {
        let (key, status, value, reason) = (&task.key, trial.status, trial.value, &task.reason);
        format!("{key} with {inputs:?} scores {due:?}, and is {status:?} with {value:?}: {reason}")
    })
}

/// Checks that a finished sweep was won by its best completed trial, with the score of its
/// confirmation runs if it has any, and that it failed only for want of such a trial.
fn check_winner(state: &State, task: &Task, counts: &mut ResearchCounts) -> Result<(), String> {
    let Some(((_, tune), sweep)) = state.run_and_tune_of(task).zip(task.sweep()) else {
        return Ok(());
    };
    let key = &task.key;
    let loss = |trial: &Task| {
        TrialInputs::of(trial).filter(|_| trial.state == TaskState::Succeeded)?.valid_loss()
    };
    let searching = || trials(state, key).filter(|trial| !is_confirmation(trial));
    let least = searching().filter_map(loss).min_by(f64::total_cmp);
    let Some(best) = sweep.best else {
        let is_refuted =
            trials(state, key).any(|run| is_confirmation(run) && run.state == TaskState::Failed);
        return match (task.state, least) {
            (TaskState::Failed, _) if is_refuted => Ok(()),
            (TaskState::Failed, Some(_)) | (TaskState::Succeeded, _) => Err(format!(
                "sweep {key} has no winner, though a loss is {least:?}: {}",
                task.reason
            )),
            _ => Ok(()),
        };
    };
    let winner = searching().find(|trial| trial.key.index == Some(best.number));
    let Some((winner, own)) = winner.zip(least).filter(|(winner, _)| loss(winner) == least) else {
        return Err(format!("sweep {key} was won by {best:?}, and its least loss is {least:?}"));
    };
    let confirms = |trial: &&Task| trial.trial().is_some_and(|it| it.confirms == Some(best.number));
    let repeats: Vec<&Task> = trials(state, key).filter(confirms).collect();
    let seeds = repeats.iter().chain([&winner]).filter_map(|trial| Some(trial.trial()?.seed));
    if seeds.collect::<BTreeSet<_>>().len() <= repeats.len()
        || repeats.iter().any(|trial| trial.param_values != winner.param_values)
    {
        return Err(format!("sweep {key} was confirmed with other values, or with a used seed"));
    }
    let scores: Vec<f64> = repeats.into_iter().filter_map(loss).collect();
    let due =
        if scores.is_empty() { own } else { scores.iter().sum::<f64>() / scores.len() as f64 };
    if (tune.metric.loss(best.value) - due).abs() > 1e-9 {
        return Err(format!("sweep {key} reports {best:?}, and the loss should be {due}"));
    }
    counts.won += 1;
    counts.confirmed += u64::from(!scores.is_empty());
    Ok(())
}

/// Checks that the stage after a sweep gets the model and the value of the winner.
fn check_best_is_used(
    state: &State,
    key: &TaskKey,
    counts: &mut ResearchCounts,
) -> Result<(), String> {
    let Some((task, x)) = state.tasks.get(key).and_then(|it| Some((it, it.env.get("X")?))) else {
        return Ok(());
    };
    let run = key.run().and_then(|run| state.run(&key.project, run));
    let tasks = || run.into_iter().flat_map(|run| state.tasks_of(run));
    let number = tasks().find_map(|task| Some(task.sweep()?.best?.number));
    let winner = tasks().find(|task| number.is_some() && task.key.index == number);
    let due = winner.and_then(|winner| {
        Some((
            winner.param_values.get("x")?,
            ResolvedSource::Tree(winner.result.outputs.get("model")?.root),
        ))
    });
    let given = task.inputs.first().map(|input| (x.as_str(), input.source.clone()));
    if due.is_none() || given != due {
        return Err(format!("{key} was given {given:?}, and the winner has {due:?}"));
    }
    counts.best_used += 1;
    Ok(())
}
