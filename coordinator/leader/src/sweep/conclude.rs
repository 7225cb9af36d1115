//! Decides how a sweep ends, and describes its result.
//!
//! A *confirmation run* repeats the best trial with a fresh seed.

use std::collections::BTreeSet;

use runyard_pipeline::RunsScore;
use runyard_state::SweepStep;
use runyard_state::entity::{BestTrial, TaskState};
use runyard_support::truncate_with_ellipsis;
use runyard_types::Cause;
use runyard_types::states::TrialStatus;

use super::summary::{BestTrialSummary, SweepSummary};
use super::trial::TrialSummary;

/// The number of trials that must succeed without the metric before the sweep gives up on it.
const UNREPORTED_TRIALS: usize = 3;
/// Maximum number of metrics that a message names.
const NAMES_MAX: usize = 20;
/// Maximum size of a trial's values or reason in a message.
const QUOTE_BYTES_MAX: usize = 512;

/// Returns the step that fails the sweep if its first trials show that the metric is misnamed.
pub(super) fn missing_metric_failure(summary: &SweepSummary<'_>) -> Option<SweepStep> {
    let reason = describe_missing_metric(summary, UNREPORTED_TRIALS)?;
    Some(SweepStep::Fail { cause: Cause::Failure, reason })
}

/// Returns the step that fails the sweep once a trial has a score from one of several runs.
pub(super) fn ambiguous_score_failure(summary: &SweepSummary<'_>) -> Option<SweepStep> {
    let metric = &summary.tune.metric;
    let mut scored = summary.trials.iter().filter(|trial| trial.score().is_some());
    scored.find_map(|trial| {
        let runs = trial.task.objective(metric)?.runs.len();
        (runs > 1).then(|| {
            let reason = format!(
                "trial {} reported `{}` in {runs} MLflow runs, W&B runs or TensorBoard directories, \
                 so its score is ambiguous; add `runs: mean` to `tune.metric` to average them, as \
                 for folds, or `runs: last`",
                trial.number, metric.name
            );
            SweepStep::Fail { cause: Cause::Failure, reason }
        })
    })
}

/// Returns the step that fails the sweep if its best trial's mean lacks runs. A run that failed without a
/// value is not in its trial's summary, so the other trials tell how many there should be.
pub(super) fn missing_runs_failure(summary: &SweepSummary<'_>) -> Option<SweepStep> {
    let metric = &summary.tune.metric;
    let best = summary.best.as_ref().filter(|_| metric.runs == RunsScore::Mean)?;
    let count_runs = |trial: &TrialSummary<'_>| {
        let runs = &trial.task.objective(metric)?.runs;
        Some((runs.len(), runs.iter().filter(|run| run.is_finished).count()))
    };
    let (scored, finished) = count_runs(&best.trial)?;
    let complete = summary.trials.iter().filter(|trial| trial.score().is_some());
    let counts: Vec<_> = complete.filter_map(count_runs).collect();
    let most_scored = counts.iter().map(|(scored, _)| *scored).max()?;

    let fault = if scored < most_scored {
        format!("has `{}` from only {scored} of {most_scored} runs", metric.name)
    } else if scored > 1 && counts.iter().any(|(_, others)| *others > finished) {
        format!("finished only {finished} of its {scored} runs")
    } else {
        return None;
    };
    let reason = format!(
        "the best trial {fault}, so its mean is not comparable with the others'; see `runyard logs \
         '{}'`, and let the script fail when a fold does, or write its own mean to $RUNYARD_METRICS",
        best.trial.task.key
    );
    Some(SweepStep::Fail { cause: Cause::Failure, reason })
}

/// Describes the fault if at least `trials_min` trials have succeeded and none has reported the metric.
fn describe_missing_metric(summary: &SweepSummary<'_>, trials_min: usize) -> Option<String> {
    let metric = &summary.tune.metric.name;
    let tasks = || summary.trials.iter().map(|trial| trial.task);
    let is_reported = summary.trials.iter().any(|trial| trial.value.is_some())
        || tasks().any(|task| task.result.metrics.contains_key(metric));
    let succeeded = tasks().filter(|task| task.state == TaskState::Succeeded).count();
    if is_reported || succeeded < trials_min {
        return None;
    }

    let names: BTreeSet<&String> = tasks().flat_map(|task| task.result.metrics.keys()).collect();
    let quoted_names: Vec<_> =
        names.iter().take(NAMES_MAX).map(|name| format!("`{name}`")).collect();
    let remedy = match names.len() {
        0 => "they reported no metrics; write it to $RUNYARD_METRICS, or log it with TensorBoard, \
              MLflow or W&B"
            .to_owned(),
        count => format!(
            "they reported {}{}; correct `tune.metric.name`",
            quoted_names.join(", "),
            if count > NAMES_MAX { " and more" } else { "" }
        ),
    };
    Some(format!("the finished trials never reported the metric `{metric}`: {remedy}"))
}

/// Returns the step that fails a sweep whose first trials all failed as `example` did.
pub(super) fn give_up(summary: &SweepSummary<'_>, example: &TrialSummary<'_>) -> SweepStep {
    let reason = format!(
        "the first {} trials all failed in the same way, so no more were started; {}; to try the \
         other values all the same, use `runyard retry` or `runyard sweep extend`",
        summary.count(TrialStatus::Failed),
        describe_failure(summary, example)
    );
    SweepStep::Fail { cause: Cause::Failure, reason }
}

fn describe_failure(summary: &SweepSummary<'_>, trial: &TrialSummary<'_>) -> String {
    let reason = truncate_with_ellipsis(&trial.reason(summary.tune), QUOTE_BYTES_MAX);
    format!("trial {}: {reason}; see `runyard logs '{}'`", trial.number, trial.task.key)
}

/// Returns the step that ends a sweep that has no trial left to run.
pub(super) fn conclude(summary: &SweepSummary<'_>) -> SweepStep {
    let trials = describe_trials(summary);
    if let Some(best) = summary.best.as_ref().filter(|best| best.is_refuted()) {
        return SweepStep::Fail { cause: Cause::Failure, reason: describe_refuted(summary, best) };
    }
    if let Some(best) = &summary.best {
        let reason = format!("{}; {trials}", describe_best(summary, best));
        let best = BestTrial { number: best.trial.number, value: best.value() };
        return SweepStep::Succeed { best, reason };
    }
    let trials_min = 1;
    if let Some(reason) = describe_missing_metric(summary, trials_min) {
        return SweepStep::Fail { cause: Cause::Failure, reason };
    }

    let find = |state| summary.trials.iter().find(|trial| trial.task.state == state);
    let failed = summary.trials.iter().find(|trial| trial.status == TrialStatus::Failed);
    let (cause, example) = match (failed, find(TaskState::Error)) {
        (None, Some(trial)) => (Cause::Error, Some(trial)),
        (None, None) if summary.sweep.stop.is_some() => (Cause::Cancelled, None),
        (trial, _) => (Cause::Failure, trial.or(summary.trials.first())),
    };
    let example =
        example.map_or_else(String::new, |trial| format!("; {}", describe_failure(summary, trial)));
    SweepStep::Fail { cause, reason: format!("no trial has a score; {trials}{example}") }
}

fn describe_refuted(summary: &SweepSummary<'_>, best: &BestTrialSummary<'_>) -> String {
    let values = truncate_with_ellipsis(&best.trial.task.label, QUOTE_BYTES_MAX);
    let example = best.confirmations.iter().find(|run| run.status == TrialStatus::Failed);
    format!(
        "trial {} had the best score ({values}), but failed in {} of {} confirmation runs, so it is \
         not passed on; {}",
        best.trial.number,
        best.count_confirmations(TrialStatus::Failed),
        best.confirmations.len(),
        example.map(|run| describe_failure(summary, run)).unwrap_or_default()
    )
}

fn describe_best(summary: &SweepSummary<'_>, best: &BestTrialSummary<'_>) -> String {
    let values = truncate_with_ellipsis(&best.trial.task.label, QUOTE_BYTES_MAX);
    let metric = &summary.tune.metric.name;
    let value = rounded(best.trial.value.unwrap_or(f64::NAN));
    let winner = format!("trial {} is best, with {metric} {value} ({values})", best.trial.number);

    let scored = best.confirmations.iter().filter(|run| run.score().is_some()).count();
    let runs = format!("{scored} of {} confirmation runs", summary.tune.confirm);
    match best.confirmed {
        Some(score) => format!("{winner}; {runs} gave a mean of {}", rounded(score.mean)),
        None if summary.tune.confirm > 0 => format!("{winner}; {runs} gave a score"),
        None => winner,
    }
}

/// Counts the trials by status, and says why there are no more if the sweep ended early.
fn describe_trials(summary: &SweepSummary<'_>) -> String {
    use TrialStatus::{Abandoned, Complete, Failed, Stopped};
    let counts = [Complete, Stopped, Failed, Abandoned]
        .map(|status| (summary.count(status), status.as_str()));
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts: Vec<_> = counts.map(|(count, status)| format!("{count} {status}")).collect();

    let end_reason = match &summary.sweep.stop {
        Some(stop) => format!("; the sweep was stopped by {}", stop.principal),
        None if summary.is_over_budget() => "; the GPU budget is used up".to_owned(),
        None if summary.sweep.trials_created < summary.sweep.trials_max => {
            "; the grid has no more points".to_owned()
        }
        None => String::new(),
    };
    format!(
        "trials: {}{end_reason}",
        if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }
    )
}

/// Rounds to six significant digits.
fn rounded(value: f64) -> f64 {
    format!("{value:.5e}").parse().unwrap_or(value)
}
