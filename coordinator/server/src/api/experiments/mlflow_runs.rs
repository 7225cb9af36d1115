//! MLflow runs in searches and comparisons, and the parameters that tasks logged through MLflow.

use std::collections::BTreeMap;
use std::time::Duration;

use runyard_history::curves::CurveSample;
use runyard_history::run_values::{NamedTask, RunValues, producing_attempt};
use runyard_history::search::SearchRow;
use runyard_proto::v1::{ComparedRun, ExperimentRun, MetricCurve, MlflowRunInfo};
use runyard_requests::grpc_status;
use runyard_tracking::{
    MetricPoint, ProjectTracking, TrackedRun, TrackedRunStatus, TrackingSnapshot,
};
use runyard_transport::task::blocking;
use runyard_types::states::RunState;
use tonic::Status;

use super::curve_query::{CurveQuery, curve_message};

/// How long an answer about pipeline runs waits for what their tasks logged.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of metrics whose points are in memory at once.
const METRICS_PER_READ: usize = 16;
/// The number of points from which a curve is selected.
const SAMPLE_POINTS: usize = 16_384;
/// The task name for the values of an MLflow run, which are not qualified by a task.
const NO_TASK: &str = "";

/// Returns whether `target` has the form of an MLflow run's ID, which no other target has.
pub(super) fn is_run_id(target: &str) -> bool {
    target.len() == 32 && target.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the project's tracking data, or a note for the user on why it is missing. Pipeline runs
/// are listed even while the blob store is down.
pub(super) async fn snapshot_or_note(data: &ProjectTracking) -> Result<TrackingSnapshot, String> {
    let reason = match tokio::time::timeout(LOAD_TIMEOUT, data.snapshot()).await {
        Ok(Ok(snapshot)) => return Ok(snapshot),
        Ok(Err(error)) => grpc_status::tracking_status(error).message().to_owned(),
        Err(_) => "the blob store is slow; try again".to_owned(),
    };
    Err(format!("parameters that were logged through MLflow are left out: {reason}"))
}

/// Adds the parameters that the tasks behind `values` logged in their top-level MLflow runs. Each
/// task contributes those of its last attempt that logged any.
pub(super) fn add_logged_params(snapshot: &TrackingSnapshot, values: &mut RunValues) {
    for (name, source) in &values.mlflow_param_sources {
        let mut runs = snapshot.active_runs_of_task(source);
        // As for metrics, a run counts as nested only in a run of the same task.
        let is_of_same_task =
            |id: &str| snapshot.run(id).is_ok_and(|run| run.task() == Some(source));
        runs.retain(|run| !run.parent_id().is_some_and(is_of_same_task) && !run.params.is_empty());

        let last_attempt =
            runs.iter().filter_map(|run| run.attempt()).max_by_key(|attempt| attempt.number);
        let last_runs = runs.iter().filter(|run| run.attempt() == last_attempt);
        let params: BTreeMap<&String, &String> = last_runs.flat_map(|run| &run.params).collect();
        params.into_iter().for_each(|(key, value)| values.params.insert(name, key, value.clone()));
    }
}

/// Returns up to `limit` MLflow runs that `stages` logged. For a task that was restored from the
/// cache, these are the runs of the task that produced the result.
pub(super) fn logged_by(
    snapshot: &TrackingSnapshot,
    stages: &[Vec<NamedTask<'_>>],
    limit: usize,
) -> Vec<ExperimentRun> {
    let runs = stages.iter().flat_map(|tasks| tasks.iter().take(limit)).flat_map(|named_task| {
        let producer = producing_attempt(named_task.task).map(|attempt| attempt.task);
        snapshot.active_runs_of_task(producer.as_ref().unwrap_or(&named_task.task.key))
    });
    runs.take(limit).map(|run| search_row(snapshot, run).into_message()).collect()
}

pub(super) fn search_row(snapshot: &TrackingSnapshot, run: &TrackedRun) -> SearchRow {
    let mut values = RunValues::default();
    run.params.iter().for_each(|(key, value)| values.params.insert(NO_TASK, key, value.clone()));
    run.metrics.iter().for_each(|(key, last)| values.metrics.insert(NO_TASK, key, last.value));

    let experiment =
        snapshot.experiment(&run.experiment_id).map(|experiment| experiment.name.clone());
    let message = ExperimentRun {
        target: run.id.clone(),
        label: run.name.clone(),
        state: match run.status {
            TrackedRunStatus::Scheduled => RunState::Queued,
            TrackedRunStatus::Running => RunState::Running,
            TrackedRunStatus::Finished => RunState::Succeeded,
            TrackedRunStatus::Failed => RunState::Failed,
            TrackedRunStatus::Killed => RunState::Cancelled,
        }
        .into(),
        created_ms: unsigned_ms(run.start_ms),
        // A run that is resumed keeps its earlier end.
        ended_ms: if run.status == TrackedRunStatus::Running {
            0
        } else {
            run.end_ms.map_or(0, unsigned_ms)
        },
        mlflow: Some(MlflowRunInfo {
            experiment: experiment.unwrap_or_default(),
            user: run.user.clone(),
            parent_id: run.parent_id().unwrap_or_default().to_owned(),
            task: run.task().map(ToString::to_string).unwrap_or_default(),
            tags: run.tags.clone(),
        }),
        ..ExperimentRun::default()
    };
    SearchRow { message, values }
}

fn unsigned_ms(ms: i64) -> u64 {
    u64::try_from(ms).unwrap_or(0)
}

/// Returns the side of a comparison that is the MLflow run `id`.
pub(super) async fn compared_run(
    data: &ProjectTracking,
    id: &str,
    query: &CurveQuery,
) -> Result<ComparedRun, Status> {
    let snapshot = data.snapshot().await.map_err(grpc_status::tracking_status)?;
    let run = snapshot.active_run(id).map_err(|_| {
        Status::not_found(format!(
            "MLflow run `{id}` not found; list them with `runyard ps --mlflow`"
        ))
    })?;

    let names = run.metrics.keys().enumerate();
    let names = names.filter(|(index, name)| {
        *index < query.curves_max || query.is_requested_by_name(NO_TASK, name)
    });
    let names: Vec<String> = names.map(|(_, name)| name.clone()).collect();
    let children = snapshot.active_children(id).into_iter().take(query.mlflow_runs_max);
    let mut compared = ComparedRun {
        summary: Some(search_row(&snapshot, run).into_message()),
        notes: Vec::from_iter(query.omitted_curves_note(id, run.metrics.len() - names.len())?),
        mlflow_runs: children.map(|run| search_row(&snapshot, run).into_message()).collect(),
        ..ComparedRun::default()
    };
    drop(snapshot);

    let curves_with_points = names.iter().filter(|name| query.wants_points(NO_TASK, name)).count();
    let limit = query.points_per_curve(query.points_max, curves_with_points);
    let mut total_points = 0;
    for names in names.chunks(METRICS_PER_READ) {
        let series = data.points(id, names).await.map_err(grpc_status::tracking_status)?;
        let wanted = series.iter().filter(|(name, _)| query.wants_points(NO_TASK, name));
        total_points += wanted.map(|(_, points)| points.len() as u64).sum::<u64>();
        query.check_points(total_points)?;
        let query = query.clone();
        let curves = blocking(move || {
            series
                .iter()
                .map(|(name, points)| curve(name, points, &query, limit))
                .collect::<Vec<_>>()
        });
        compared.curves.extend(curves.await.map_err(grpc_status::task_failed("downsample"))?);
    }
    Ok(compared)
}

fn curve(name: &str, points: &[MetricPoint], query: &CurveQuery, limit: usize) -> MetricCurve {
    // A client sends step 0 for every point that was logged without a step.
    let has_steps = points.iter().any(|point| point.step != 0);
    let (mut full_sample, mut zoomed_sample) = (CurveSample::default(), CurveSample::default());
    for (point, index) in points.iter().zip(0..) {
        let step = if has_steps { point.step } else { index };
        let at_ms = unsigned_ms(point.timestamp_ms);
        full_sample.push(Some(step), at_ms, point.value, SAMPLE_POINTS.max(limit));
        if query.steps.as_ref().is_some_and(|steps| steps.contains(&step)) {
            zoomed_sample.push(Some(step), at_ms, point.value, SAMPLE_POINTS.max(limit));
        }
    }

    let sample = if query.steps.is_some() { &zoomed_sample } else { &full_sample };
    let points = if query.wants_points(NO_TASK, name) {
        sample.select(&CurveQuery::ALL_STEPS, limit)
    } else {
        Vec::new()
    };
    curve_message(name, &full_sample, points)
}
