//! Carries a task's metrics from one attempt to the next, by way of its checkpoints.
//!
//! A trial's *objective* is the metric by which its sweep ranks it.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_proto::agent as wire;
use runyard_state::State;
use runyard_state::entity::{
    Attempt, MetricSummary, ObjectiveRun, ObjectiveSummary, Task, TaskResult,
};
use runyard_types::{AttemptKey, WorkerKey, encode};

use crate::soft_state::LeaderSoftState;

/// Maximum number of values in a checkpoint's summary. A result inherits up to this limit too.
const NAMES_MAX: usize = 1_000;
/// Maximum total length of their names.
const NAMES_BYTES_MAX: usize = 64 << 10;
/// Maximum encoded size of W&B's config. An agent stays well below it.
const PARAMS_BYTES_MAX: usize = 64 << 10;

/// Returns what a trial's workers must report of its objective, or `None` for any other task.
pub(crate) fn objective_rule(
    state: &State,
    task: &Task,
    attempt: &Attempt,
) -> Option<wire::ObjectiveRule> {
    let (trial, (_, tune)) = task.trial().zip(state.run_and_tune_of(task))?;
    // A confirmation run is never stopped.
    let stop_rule = tune.early_stop.filter(|_| tune.counts_reports() && trial.confirms.is_none());
    let earlier = inherited(attempt).and_then(|summary| summary.objective.as_ref());

    Some(wire::ObjectiveRule {
        metric: tune.metric.name.clone(),
        rung_reports: stop_rule.as_ref().map(runyard_tuning::rungs).unwrap_or_default(),
        earlier: earlier.filter(|earlier| earlier.metric == tune.metric.name).map(to_wire),
    })
}

/// Returns the summary to store with a checkpoint that the attempt has just saved.
pub(crate) fn checkpoint_summary(
    soft_state: &LeaderSoftState,
    state: &State,
    key: &AttemptKey,
    attempt: &Attempt,
) -> Option<Arc<MetricSummary>> {
    let worker = |rank| WorkerKey { attempt: key.clone(), rank };
    let ranks = 0..attempt.workers.len() as u32;
    let reports: Vec<_> =
        ranks.filter_map(|rank| soft_state.worker_report(&worker(rank))).collect();

    // As in a result, the lowest rank that reports a metric counts.
    let mut last_values = BTreeMap::new();
    let earlier_values = inherited(attempt).map(|summary| &summary.last_values);
    for values in reports.iter().map(|report| &report.metrics).chain(earlier_values) {
        add_missing_values(&mut last_values, values);
    }

    let summary =
        MetricSummary { last_values, objective: objective(state, key, attempt, &reports) };
    (!summary.last_values.is_empty()).then(|| Arc::new(summary))
}

/// Adds the objective's summary, the inherited last values and W&B's config to an attempt's result.
/// `reports` are those of its workers, by rank.
pub(crate) fn complete_result(
    state: &State,
    key: &AttemptKey,
    attempt: &Attempt,
    reports: &[wire::WorkerReport],
    result: &mut TaskResult,
) {
    result.objective = objective(state, key, attempt, reports).map(Box::new);
    if let Some(summary) = inherited(attempt) {
        add_missing_values(&mut result.metrics, &summary.last_values);
    }

    if let Some(report) = reports.iter().find(|report| !report.logged_params.is_empty())
        && encode(&report.logged_params).len() <= PARAMS_BYTES_MAX
    {
        result.logged_params.clone_from(&report.logged_params);
    }
}

fn inherited(attempt: &Attempt) -> Option<&MetricSummary> {
    attempt.checkpoints.as_ref()?.inherited_metrics.as_deref()
}

/// Returns the summary of a trial's objective. One that a worker reports includes the inherited one.
fn objective(
    state: &State,
    key: &AttemptKey,
    attempt: &Attempt,
    reports: &[wire::WorkerReport],
) -> Option<ObjectiveSummary> {
    let (_, tune) = state.run_and_tune_of(state.tasks.get(&key.task)?)?;
    let metric = &tune.metric.name;
    let has_metric = |report: &&wire::WorkerReport| {
        report.objective.is_some() || report.metrics.contains_key(metric)
    };

    let summary = match reports.iter().find(has_metric) {
        // Without a summary, the worker's last value counts.
        Some(report) => report.objective.as_ref().map(from_wire),
        None => inherited(attempt)?.objective.clone(),
    };
    summary.filter(|summary| summary.metric == *metric)
}

/// Adds those of `others` whose names `values` lacks, within the limits on names.
fn add_missing_values(values: &mut BTreeMap<String, f64>, others: &BTreeMap<String, f64>) {
    let mut bytes: usize = values.keys().map(String::len).sum();
    for (name, value) in others {
        let fits = values.len() < NAMES_MAX && bytes + name.len() <= NAMES_BYTES_MAX;
        if fits && !values.contains_key(name) {
            bytes += name.len();
            values.insert(name.clone(), *value);
        }
    }
}

fn from_wire(summary: &wire::ObjectiveSummary) -> ObjectiveSummary {
    let omitted = summary.runs.len().saturating_sub(ObjectiveSummary::RUNS_MAX);
    let runs = summary.runs[omitted..].iter().map(|run| {
        let wire::ObjectiveRun {
            id,
            last,
            min,
            max,
            first_step,
            last_step,
            is_finished,
            family,
            ..
        } = *run;
        ObjectiveRun { id, last, min, max, first_step, last_step, is_finished, family }
    });

    ObjectiveSummary {
        metric: summary.metric.clone(),
        runs: runs.collect(),
        has_omitted_runs: summary.has_omitted_runs || omitted > 0,
        reports: summary.reports,
        last_step: summary.last_step,
    }
}

fn to_wire(summary: &ObjectiveSummary) -> wire::ObjectiveSummary {
    let runs = summary.runs.iter().map(|run| {
        let ObjectiveRun { id, last, min, max, first_step, last_step, is_finished, family } = *run;
        // Another node's clock says nothing about the order of the next attempt's points.
        wire::ObjectiveRun {
            id,
            last,
            min,
            max,
            first_step,
            last_step,
            is_finished,
            family,
            last_ms: 0,
        }
    });

    wire::ObjectiveSummary {
        metric: summary.metric.clone(),
        runs: runs.collect(),
        has_omitted_runs: summary.has_omitted_runs,
        reports: summary.reports,
        last_step: summary.last_step,
    }
}
