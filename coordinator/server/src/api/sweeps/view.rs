//! Converts the summary of a sweep to response messages.
//!
//! A trial's `value` is its last known value of the metric, even if it was stopped early. Only a
//! complete trial has a `score()`, which is that same value.
//!
//! A *confirmation*, or `run`, repeats the best trial with a fresh seed.

use std::collections::BTreeMap;

use runyard_leader::sweep::{SweepSummary, TrialStatus, TrialSummary};
use runyard_pipeline::{CurveScore, Goal, TuneMethod};
use runyard_proto::v1;
use runyard_state::entity::TaskState;

const NO_IMPORTANCE: &str = "not shown, because stopped trials tell what learns fast, not what ends \
     well; a sweep without `early-stop` has it";

/// Returns a sweep with all of its trials.
pub(super) fn sweep(summary: &SweepSummary<'_>) -> v1::Sweep {
    let tune = summary.tune;
    let best = summary.best.as_ref().filter(|best| !best.is_refuted() || is_confirming(summary));
    let importance = summary.importance();

    v1::Sweep {
        name: summary.task.key.to_string(),
        state: state(summary).as_str().to_owned(),
        reason: reason(summary),
        method: match tune.method {
            TuneMethod::Tpe => "tpe",
            TuneMethod::Random => "random",
            TuneMethod::Sobol => "sobol",
            TuneMethod::Grid => "grid",
        }
        .to_owned(),
        parameters: tune.parameters.iter().map(|parameter| parameter.name.to_string()).collect(),
        progress: Some(progress(summary)),
        best: best.map(|best| {
            let confirmed = confirmed_score(summary);
            let trial_value = best.trial.value.unwrap_or(f64::NAN);
            v1::BestTrial {
                task: best.trial.task.key.to_string(),
                value: confirmed.as_ref().map_or(trial_value, |score| score.value),
                params: params(&best.trial),
                trial_value,
                confirmed,
            }
        }),
        trials: summary.ranked().into_iter().map(|trial| trial_message(summary, trial)).collect(),
        confirmations: confirmations(summary)
            .iter()
            .map(|run| trial_message(summary, run))
            .collect(),
        history: history(summary),
        importance_note: if importance.is_ok() { "" } else { NO_IMPORTANCE }.to_owned(),
        importance: (importance.into_iter().flatten())
            .map(|(name, share)| v1::ParameterImportance { name: name.to_string(), share })
            .collect(),
        gpu_ms: summary.gpu_ms,
        // An estimate of the time that the trials that were stopped early would still have needed.
        gpu_ms_saved: summary.gpu_ms_saved,
        run_ms: summary.run_ms,
        run_ms_saved: summary.run_ms_saved,
        warnings: summary.warnings(),
    }
}

/// Returns a sweep's counts and its best result.
pub(crate) fn progress(summary: &SweepSummary<'_>) -> v1::SweepProgress {
    let count = |status| summary.count(status) as u32;
    let count_ended = |trials: &[TrialSummary<'_>]| {
        trials.iter().filter(|trial| !trial.status.is_open()).count() as u32
    };
    let best = summary.best.as_ref().map(|best| &best.trial);
    let metric = &summary.tune.metric;

    v1::SweepProgress {
        metric: metric.name.clone(),
        goal: if metric.goal == Goal::Max { "max" } else { "min" }.to_owned(),
        planned: summary.sweep.trials_max,
        finished: count_ended(&summary.trials),
        running: count(TrialStatus::Running),
        complete: count(TrialStatus::Complete),
        stopped: count(TrialStatus::Stopped),
        failed: count(TrialStatus::Failed),
        best_task: best.map(|best| best.task.key.to_string()).unwrap_or_default(),
        best_value: best.and_then(|best| best.value),
        best_params: best.map(params).unwrap_or_default(),
        confirmations_planned: summary.tune.confirm,
        confirmations_finished: count_ended(confirmations(summary)),
        confirming: is_confirming(summary),
        confirmed: confirmed_score(summary),
        gpu_ms_budget: summary.sweep.gpu_time_budget.map(|budget| budget.0),
        summary: if metric.summary == CurveScore::Best { "best" } else { "last" }.to_owned(),
        warnings: summary.warnings(),
        is_tied: summary.is_tied(),
        counts_reports: summary.tune.counts_reports(),
    }
}

/// Returns the state to show for a sweep. It is queued until its first trial is placed.
pub(crate) fn state(summary: &SweepSummary<'_>) -> TaskState {
    let is_unplaced = |trial: &TrialSummary<'_>| {
        matches!(trial.task.state, TaskState::Waiting | TaskState::Queued)
            && trial.task.attempts.is_empty()
    };
    match summary.task.state {
        TaskState::Active if summary.trials.iter().all(is_unplaced) => TaskState::Queued,
        state => state,
    }
}

/// Describes why a sweep has no result, or why its search ends early. Otherwise empty, because the
/// progress says the rest.
pub(crate) fn reason(summary: &SweepSummary<'_>) -> String {
    let sweep = summary.sweep;
    let state = summary.task.state;
    match &sweep.stop {
        _ if !matches!(state, TaskState::Active | TaskState::Succeeded) => {
            summary.task.reason.clone()
        }
        Some(stop) => format!("stopped by {}", stop.principal),
        None if summary.is_over_budget() => "the GPU budget is used up".to_owned(),
        None if state == TaskState::Succeeded && sweep.trials_created < sweep.trials_max => {
            "the grid has no more points".to_owned()
        }
        None => String::new(),
    }
}

/// Returns the tasks that repeat the best trial to confirm its score.
fn confirmations<'a, 'b>(summary: &'a SweepSummary<'b>) -> &'a [TrialSummary<'b>] {
    summary.best.as_ref().map_or(&[], |best| &best.confirmations)
}

fn is_confirming(summary: &SweepSummary<'_>) -> bool {
    let runs = confirmations(summary);
    let is_partial =
        runs.len() < summary.tune.confirm as usize || runs.iter().any(|run| run.status.is_open());
    !summary.task.state.is_final() && !runs.is_empty() && is_partial
}

fn confirmed_score(summary: &SweepSummary<'_>) -> Option<v1::ConfirmedScore> {
    let best = summary.best.as_ref()?;
    let score = best.confirmed?;
    if is_confirming(summary) || best.is_refuted() || summary.is_tied() {
        return None;
    }

    let runs = confirmations(summary).iter().filter_map(TrialSummary::score).count() as u32;
    let (low, high) = score.interval.unzip();
    Some(v1::ConfirmedScore { value: score.mean, low, high, runs })
}

fn params(trial: &TrialSummary<'_>) -> BTreeMap<String, String> {
    trial
        .task
        .param_values
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn trial_message(summary: &SweepSummary<'_>, trial: &TrialSummary<'_>) -> v1::Trial {
    let task = trial.task;
    let ended_ms = task.ended_at.map_or(0, |at| at.0);
    // A short attempt's start and end are reported together, so its process's own duration is used.
    let exit = task.attempts.first().and_then(|attempt| attempt.exit.as_ref());
    let started_at = task.attempts.iter().find_map(|attempt| attempt.started_at);
    let started_ms = match (started_at, exit) {
        (None, _) => 0,
        (Some(at), Some(exit)) if ended_ms > 0 => {
            let duration_ms = exit.ended_at.since(exit.started_at).0;
            at.0.min(ended_ms.saturating_sub(duration_ms))
        }
        (Some(at), _) => at.0,
    };

    // An open trial's result is that of an earlier attempt.
    let curve_value = |which| {
        let value = task.curve_value(&summary.tune.metric, which);
        value.filter(|value| value.is_finite() && !trial.status.is_open())
    };
    v1::Trial {
        task: task.key.to_string(),
        number: trial.number,
        status: trial.status.as_str().to_owned(),
        value: trial.value.filter(|value| value.is_finite()),
        params: params(trial),
        stopped_step: trial.stopped_at(),
        reason: trial.reason(summary.tune),
        cached: task.cached,
        started_ms,
        ended_ms,
        gpu_ms: trial.gpu_ms,
        last_value: curve_value(CurveScore::Last),
        best_value: curve_value(CurveScore::Best),
        score_note: trial.score_note(summary.tune),
    }
}

/// Returns the trials that were the best when they finished. As for the sweep's best trial, the
/// lower number wins a tie.
fn history(summary: &SweepSummary<'_>) -> Vec<v1::BestSoFar> {
    let ended_trials =
        summary.trials.iter().filter_map(|trial| Some((trial.task.ended_at?.0, trial)));
    let mut ended_trials: Vec<_> =
        ended_trials.filter(|(_, trial)| !trial.status.is_open()).collect();
    ended_trials.sort_by_key(|(at_ms, _)| *at_ms);

    let mut history = Vec::new();
    let mut best_rank = (f64::INFINITY, 0);
    for (trials, (at_ms, trial)) in (1..).zip(ended_trials) {
        let Some(value) = trial.score() else { continue };
        let rank = (summary.tune.metric.loss(value), trial.number);
        if rank < best_rank {
            best_rank = rank;
            history.push(v1::BestSoFar { task: trial.task.key.to_string(), value, at_ms, trials });
        }
    }
    history
}
