//! Builds the side of a comparison that is a run, stage, task or attempt.
//!
//! A curve's *sample* is its downsampled points. A task's *reported values* are the last values of
//! its metrics that its agent sent.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use runyard_history::curves::{AttemptSelection, CurveSample, TaskCurves, metric_name};
use runyard_history::run_values::{
    NamedTask, RunValues, TASKS_LISTED_MAX, qualified_name, representative_tasks, shard_task_name,
};
use runyard_history::search::SearchRow;
use runyard_pipeline::Goal;
use runyard_proto::v1::{ComparedRun, ExperimentRun, MetricCurve, Point};
use runyard_requests::names::ResolvedTarget;
use runyard_state::State;
use runyard_state::entity::{Run, Task, TaskState};
use runyard_tracking::TrackingSnapshot;
use tonic::Status;

use super::curve_query::{CurveQuery, curve_message};
use super::mlflow_runs;
use super::series_uploads::request_uploads;
use super::target::{
    CurveTarget, attempt_selection, curve_error_to_status, last_metric_values,
    selection_has_last_values,
};
use crate::api::runs::listed_run;

/// Returns a target's parameters and curves. Every metric's key includes its task. Blocks.
pub(super) fn compared_tasks(
    target: &CurveTarget,
    query: &CurveQuery,
    tracking_data: Option<&TrackingSnapshot>,
) -> Result<ComparedRun, Status> {
    let state = target.state();
    let resolved = target.resolve()?;
    let tasks = resolved.tasks(state);
    let run = tasks.first().and_then(|task| state.run(&task.key.project, task.key.run()?));
    let run = run.map(|run| &**run);
    let stages = match &resolved {
        ResolvedTarget::Run(run) => representative_tasks(run, tasks),
        _ => {
            vec![
                tasks
                    .into_iter()
                    .filter(|task| task.sweep().is_none())
                    .map(NamedTask::new)
                    .collect(),
            ]
        }
    };

    let tasks_max = if query.is_whole { usize::MAX } else { TASKS_LISTED_MAX };
    let mut values = RunValues::params_of(run, &stages, tasks_max);
    let mut compared = ComparedRun::default();
    if let Some(tracking_data) = tracking_data {
        mlflow_runs::add_logged_params(tracking_data, &mut values);
        compared.mlflow_runs =
            mlflow_runs::logged_by(tracking_data, &stages, query.mlflow_runs_max);
    }
    let summary =
        SearchRow { message: target_summary(state, &resolved, run), values }.into_message();

    let mut included_tasks: Vec<NamedTask<'_>> = Vec::new();
    for mut tasks in stages {
        tasks.retain(|named_task| may_have_curves(named_task.task));
        if let Some(first_omitted) = tasks.get(query.tasks_per_stage_max) {
            compared.notes.push(format!(
                "the curves of {} more tasks of {} are left out; compare fewer targets, or name tasks",
                tasks.len() - query.tasks_per_stage_max,
                first_omitted.task.key.parent
            ));
            let values = tasks.iter().map(|it| last_metric_values(&target.ctx.soft_state, it.task));
            let distances = distances_from_median(&Vec::from_iter(values));
            tasks = failed_then_farthest(tasks, distances, |it| it.task.state);
        }
        included_tasks.extend(tasks.into_iter().take(query.tasks_per_stage_max));
    }

    if !query.is_summary_only {
        request_uploads(&target.ctx.soft_state, included_tasks.iter().map(|it| it.task));
    }

    let mut builder = ComparedRunBuilder {
        target,
        query,
        selection: attempt_selection(&resolved),
        task_count: included_tasks.len(),
        omitted_curves: 0,
        points: 0,
        summary,
        compared,
    };
    included_tasks.iter().try_for_each(|named_task| builder.add_task(named_task))?;

    let ComparedRunBuilder { omitted_curves, summary, mut compared, .. } = builder;
    compared.notes.extend(query.omitted_curves_note(&summary.target, omitted_curves)?);
    Ok(ComparedRun { summary: Some(summary), ..compared })
}

/// Orders `tasks`: the failed ones first, and then by falling distance.
fn failed_then_farthest<T>(
    tasks: Vec<T>,
    distances: Vec<f64>,
    state: impl Fn(&T) -> TaskState,
) -> Vec<T> {
    let has_failed = |it: &T| matches!(state(it), TaskState::Failed | TaskState::Error);
    let mut ranked = Vec::from_iter(tasks.into_iter().zip(distances));
    ranked.sort_by(|a, b| has_failed(&b.0).cmp(&has_failed(&a.0)).then(b.1.total_cmp(&a.1)));
    ranked.into_iter().map(|(task, _)| task).collect()
}

/// Returns how far each task is from the median in its most unusual metric, as a share of that
/// metric's range. A value that is not finite is the farthest.
fn distances_from_median(tasks: &[Cow<'_, BTreeMap<String, f64>>]) -> Vec<f64> {
    let mut by_metric: BTreeMap<&String, Vec<f64>> = BTreeMap::new();
    for (name, value) in tasks.iter().flat_map(|it| it.iter()).filter(|it| it.1.is_finite()) {
        by_metric.entry(name).or_default().push(*value);
    }
    by_metric.values_mut().for_each(|values| values.sort_by(f64::total_cmp));

    let distance = |name: &String, value: f64| {
        let sorted = by_metric.get(name).filter(|_| value.is_finite())?;
        let range = (sorted.last()? - sorted.first()?).max(f64::MIN_POSITIVE);
        Some((value - sorted.get(sorted.len() / 2)?).abs() / range)
    };
    let distances = tasks.iter().map(|values| {
        let each = values.iter().map(|(name, it)| distance(name, *it).unwrap_or(f64::INFINITY));
        each.fold(0.0, f64::max)
    });
    distances.collect()
}

fn may_have_curves(task: &Task) -> bool {
    let mut workers = task.attempts.iter().flat_map(|attempt| &attempt.workers);
    task.state == TaskState::Active && !task.attempts.is_empty()
        || !task.result.metrics.is_empty()
        || workers.any(|worker| worker.metrics.manifest.is_some())
}

/// Describes a target, without its parameters and metrics.
fn target_summary(state: &State, target: &ResolvedTarget<'_>, run: Option<&Run>) -> ExperimentRun {
    let created_ms = run.map_or(0, |run| run.created_at.0);
    let labels = run.and_then(|run| state.labels_of(&run.project, &run.name));
    let base_summary = |target: String, state: &str| ExperimentRun {
        target,
        title: labels.map(|labels| labels.title.clone()).unwrap_or_default(),
        state: state.to_owned(),
        created_ms,
        ..ExperimentRun::default()
    };
    let attempt_summary = |task: &Task, number: u32, suffix: &str| {
        let attempt = task.attempt(number);
        let outcome = attempt.and_then(|attempt| attempt.outcome.as_ref());
        let state = outcome.map_or(TaskState::Active, TaskState::from_outcome);
        ExperimentRun {
            label: task.label.clone(),
            shard_target: shard_task_name(task).map(|name| format!("{name}.{number}{suffix}")),
            created_ms: attempt.map_or(0, |attempt| attempt.placed_at.0),
            ended_ms: attempt.and_then(|attempt| attempt.ended_at).map_or(0, |at| at.0),
            ..base_summary(format!("{}.{number}{suffix}", task.key), state.as_str())
        }
    };

    match target {
        ResolvedTarget::Run(run) => {
            SearchRow::of_run(listed_run(state, run), RunValues::default()).message
        }
        ResolvedTarget::Stage(run, stage) => {
            let end_times =
                target.tasks(state).into_iter().map(|task| task.ended_at.map(|at| at.0));
            let end_times: Vec<u64> = end_times.collect::<Option<_>>().unwrap_or_default();
            let stage_state =
                run.stages.get(stage).map_or("", |progress| progress.state().as_str());
            let ended_ms = end_times.into_iter().max().unwrap_or(0);
            ExperimentRun { ended_ms, ..base_summary(format!("{}/{stage}", run.name), stage_state) }
        }
        ResolvedTarget::Task(task) => ExperimentRun {
            label: task.label.clone(),
            shard_target: shard_task_name(task),
            ended_ms: task.ended_at.map_or(0, |at| at.0),
            ..base_summary(task.key.to_string(), task.state.as_str())
        },
        ResolvedTarget::Attempt(task, number) => attempt_summary(task, *number, ""),
        ResolvedTarget::Worker(task, number, rank) => {
            attempt_summary(task, *number, &format!(":{rank}"))
        }
        ResolvedTarget::Revision(replicas) => {
            let replica = replicas.first().map(|task| task.key.to_string()).unwrap_or_default();
            base_summary(replica.split('/').next().unwrap_or_default().to_owned(), "")
        }
    }
}

struct ComparedRunBuilder<'a> {
    target: &'a CurveTarget,
    query: &'a CurveQuery,
    selection: AttemptSelection,
    /// The number of tasks, which share the target's limits.
    task_count: usize,
    /// The number of curves beyond the limit.
    omitted_curves: usize,
    /// The number of points that the requested curves have before downsampling.
    points: u64,
    summary: ExperimentRun,
    compared: ComparedRun,
}

impl ComparedRunBuilder<'_> {
    fn add_task(&mut self, named_task: &NamedTask<'_>) -> Result<(), Status> {
        let Self { target, query, .. } = *self;
        let task = named_task.task;
        let (curves, notes) = target.curves(task, self.selection)?;
        self.compared.notes.extend(notes);

        let reported_values = if selection_has_last_values(task, self.selection) {
            last_metric_values(&target.ctx.soft_state, task).into_owned()
        } else {
            BTreeMap::new()
        };
        let keys: BTreeSet<&String> = curves.metrics.keys().chain(reported_values.keys()).collect();
        let mut keys = Vec::from_iter(keys);
        keys.sort_by_cached_key(|key| TaskCurves::display_order(key));
        let requested_curves = || {
            curves
                .metrics
                .iter()
                .filter(|(key, _)| query.wants_points(&named_task.name, metric_name(key)))
        };
        let limit =
            query.points_per_curve(query.points_max / self.task_count, requested_curves().count());
        self.points += requested_curves().map(|(_, curve)| curve.sample.count()).sum::<u64>();
        query.check_points(self.points)?;

        let steps = query.steps.clone().unwrap_or(CurveQuery::ALL_STEPS);
        // The detail is a range of steps, read again from the full series at a finer resolution.
        let may_read_detail = query.has_all_points
            || (query.steps.is_some()
                && curves.bytes() <= query.detail_bytes_max / self.task_count as u64);
        let coarse_names = requested_curves()
            .filter(|(_, curve)| may_read_detail && curve.sample.is_too_coarse(&steps, limit));
        let coarse_names: Vec<&str> = coarse_names.map(|(name, _)| name.as_str()).collect();
        let detail = target.reader().read_detail(&curves, &coarse_names, &steps, limit);
        let detail = detail.map_err(curve_error_to_status)?;

        let with_task =
            |curve| MetricCurve { task: task.key.to_string(), label: task.label.clone(), ..curve };
        let objective = target.state().run_and_tune_of(task).map(|(_, tune)| &tune.metric);
        for key in keys {
            let name = metric_name(key);
            if !query.is_requested_by_name(&named_task.name, name) && !self.admit_curve() {
                continue;
            }

            let mut curve = match curves.metrics.get(key) {
                Some(curve) => {
                    let points = if query.wants_points(&named_task.name, name) {
                        detail.get(key).unwrap_or(&curve.sample).select(&steps, limit)
                    } else {
                        Vec::new()
                    };
                    let (resumed_at, source) = (curve.resumed_at.clone(), curve.source.clone());
                    MetricCurve { resumed_at, source, ..curve_message(name, &curve.sample, points) }
                }
                None => {
                    let at_ms = task.ended_at.map_or(0, |at| at.0);
                    let last =
                        reported_values.get(name).map(|&value| Point { step: 0, at_ms, value });
                    MetricCurve { last, ..curve_message(name, &CurveSample::default(), Vec::new()) }
                }
            };
            curve.key = qualified_name(&named_task.name, name);
            if let Some(objective) = objective.filter(|objective| objective.name == *name) {
                curve.lower_is_better = Some(objective.goal == Goal::Min);
            }

            // The reported value is newer if the series is not sealed yet, or was truncated.
            let value = reported_values.get(name).copied().or(curve.last.map(|last| last.value));
            self.summary.metrics.extend(value.map(|value| (curve.key.clone(), value)));
            self.compared.curves.push(with_task(curve));
        }

        let limit =
            query.points_per_curve(query.gpu_points_max / self.task_count, curves.gpus.len());
        for (name, curve) in &curves.gpus {
            if self.admit_curve() {
                let points = if query.is_summary_only {
                    Vec::new()
                } else {
                    curve.sample.select(&CurveQuery::ALL_STEPS, limit)
                };
                self.points += points.len() as u64;
                self.compared.gpu_curves.push(with_task(curve_message(
                    name,
                    &curve.sample,
                    points,
                )));
            }
        }
        Ok(())
    }

    /// Returns whether another curve fits, and counts it as omitted if not.
    fn admit_curve(&mut self) -> bool {
        let curves = self.compared.curves.len() + self.compared.gpu_curves.len();
        let fits = curves < self.query.curves_max;
        self.omitted_curves += usize::from(!fits);
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_tasks_come_before_outliers() {
        let states =
            [TaskState::Succeeded, TaskState::Succeeded, TaskState::Failed, TaskState::Error];
        let distances = vec![0.1, f64::INFINITY, 0.0, 0.5];
        let order = failed_then_farthest(vec![0_usize, 1, 2, 3], distances, |at| states[*at]);
        assert_eq!(order, [3, 2, 1, 0]);
    }

    #[test]
    fn task_is_as_far_from_the_median_as_its_most_unusual_metric() {
        let values = [(1.0, 500.0), (1.0, 900.0), (0.5, 500.0), (f64::NAN, 500.0), (1.0, 100.0)];
        let tasks = values.map(|(score, rows)| {
            let metrics = [("score", score), ("rows", rows), ("constant", 7.0)];
            Cow::Owned(BTreeMap::from(metrics.map(|(name, value)| (name.to_owned(), value))))
        });
        assert_eq!(distances_from_median(&tasks), [0.0, 0.5, 1.0, f64::INFINITY, 0.5]);
    }
}
