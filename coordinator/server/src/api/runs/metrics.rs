//! Serves the metric series of tasks, from sealed segments and live device samples.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use runyard_history::curves::{AttemptSelection, TaskCurves, metric_name};
use runyard_history::run_values::shard_task_name;
use runyard_proto::v1::{DeviceSeries, DeviceUse, MetricsRequest, MetricsResponse, Point, Series};
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::names;
use runyard_state::entity::{Attempt, Task};
use runyard_transport::task::blocking;
use runyard_types::{AttemptKey, WorkerKey};
use tonic::Status;

use crate::api::experiments::series_uploads::upload_deadline;
use crate::api::experiments::target::{
    CurveTarget, attempt_selection, curve_error_to_status, selection_has_last_values,
};
use crate::context::ServerContext;

/// Default limit on the points returned per series.
const SERIES_POINTS_DEFAULT: usize = 10_000;
/// Limit on the total points in a response. The more series there are, the fewer points each gets.
const POINTS_MAX: usize = 1_000_000;
/// Maximum number of series in one response.
const RESPONSE_SERIES_MAX: usize = 200_000;
const ALL_STEPS: RangeInclusive<i64> = i64::MIN..=i64::MAX;

pub(super) async fn metrics(
    ctx: &ServerContext,
    request: MetricsRequest,
) -> Result<MetricsResponse, Status> {
    let project = names::parse_project(&request.project)?;
    ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let target = CurveTarget::load(ctx, &project, &request.target, upload_deadline()).await?;
    blocking(move || read_metrics(&target, &request))
        .await
        .map_err(grpc_status::task_failed("read metrics"))?
}

fn read_metrics(target: &CurveTarget, request: &MetricsRequest) -> Result<MetricsResponse, Status> {
    let state = target.state();
    let resolved = target.resolve()?;
    let tasks = resolved.tasks(state);
    let selection = attempt_selection(&resolved);
    let expiry = |task: &Task| state.log_expiry_reason(&task.key, task.attempts.last()?);
    let has_retained_series =
        tasks.iter().any(|task| !task.attempts.is_empty() && expiry(task).is_none());

    let mut response = MetricsResponse::default();
    let (mut downsampled_count, mut points_left) = (0, POINTS_MAX as u64);
    for task in &tasks {
        response.devices.extend(device_series(&target.ctx, task));
        response.used.extend(device_usage(task));

        let (curves, notes) = target.curves(task, selection)?;
        // After a retry, some tasks may have expired series and others not. Fail only if none is
        // retained; otherwise an expired series is shown as its last value.
        let has_expired_series = curves.expiry_reason.is_some() && !task.result.metrics.is_empty();
        if has_expired_series
            && !has_retained_series
            && let Some(reason) = expiry(task)
        {
            return Err(Status::not_found(format!(
                "the metric series of {0} have {reason}; `runyard describe {0}` shows their last values",
                task.key
            )));
        }
        response.notes.extend(notes);

        let limit = match request.points_max {
            u32::MAX => PointLimit::whole(&curves, request, &mut points_left)?,
            _ => PointLimit::new(&curves, request, POINTS_MAX / tasks.len()),
        };
        downsampled_count += limit.downsampled_count;
        let mut series = select_points(target, &curves, request, limit.per_series)?;
        add_last_values(&mut series, task, selection);
        series.retain(|name, _| is_requested(request, name));
        if response.series.len() + series.len() > RESPONSE_SERIES_MAX {
            return Err(Status::failed_precondition(format!(
                "{} has more than {RESPONSE_SERIES_MAX} series; request one of its tasks, or select metrics \
                 by name",
                request.target
            )));
        }
        let mut series = Vec::from_iter(series);
        series.sort_by_cached_key(|(key, _)| TaskCurves::display_order(key));
        for (key, points) in series {
            let (name, label) = (metric_name(&key).to_owned(), task.label.clone());
            let source = curves.metrics.get(&key).map(|it| it.source.clone()).unwrap_or_default();
            response.series.push(Series {
                task: task.key.to_string(),
                shard_task: shard_task_name(task),
                name,
                points,
                label,
                source,
            });
        }
    }

    if downsampled_count > 0 {
        response.notes.push(format!(
            "{downsampled_count} of the series are downsampled, because one response has at most \
             {POINTS_MAX} points; request one task, or select metrics by name"
        ));
    }
    Ok(response)
}

fn is_requested(request: &MetricsRequest, key: &str) -> bool {
    request.names.is_empty() || request.names.iter().any(|name| name == metric_name(key))
}

/// How many points each requested series of a task may have.
struct PointLimit {
    per_series: usize,
    /// The number of series that get fewer points than the request asks for.
    downsampled_count: usize,
}

impl PointLimit {
    /// Takes all points of the requested series from `points_left`, or fails.
    fn whole(
        curves: &TaskCurves,
        request: &MetricsRequest,
        points_left: &mut u64,
    ) -> Result<Self, Status> {
        let requested = curves.metrics.iter().filter(|(name, _)| is_requested(request, name));
        let points: u64 = requested.map(|(_, curve)| curve.sample.count()).sum();
        *points_left = points_left.checked_sub(points).ok_or_else(|| {
            Status::failed_precondition(format!(
                "{} has more than the {POINTS_MAX} points of one response; request one of its tasks, \
                 select metrics by name, or downsample with `--points N`",
                request.target
            ))
        })?;
        Ok(Self { per_series: POINTS_MAX, downsampled_count: 0 })
    }

    /// Divides `points_max` equally among the requested series.
    fn new(curves: &TaskCurves, request: &MetricsRequest, points_max: usize) -> Self {
        let requested = || curves.metrics.iter().filter(|(name, _)| is_requested(request, name));
        let wanted = match request.points_max as usize {
            0 => SERIES_POINTS_DEFAULT,
            limit => limit,
        };
        let per_series = wanted.min(points_max / requested().count().max(1));

        // The caller knows of its own limit, unless that asks for everything.
        let is_own_limit = per_series == wanted && wanted < POINTS_MAX;
        let longer = requested().filter(|(_, curve)| curve.sample.count() > per_series as u64);
        Self { per_series, downsampled_count: if is_own_limit { 0 } else { longer.count() } }
    }
}

/// Returns the requested curves, with up to `limit` points each. Their series are parsed only if
/// more points are wanted than their summaries have.
fn select_points(
    target: &CurveTarget,
    curves: &TaskCurves,
    request: &MetricsRequest,
    limit: usize,
) -> Result<BTreeMap<String, Vec<Point>>, Status> {
    let requested = || curves.metrics.iter().filter(|(name, _)| is_requested(request, name));

    // A curve's `sample` is the subset of its points that its summary keeps.
    let coarse_names =
        requested().filter(|(_, curve)| curve.sample.is_too_coarse(&ALL_STEPS, limit));
    let coarse_names: Vec<&str> = coarse_names.map(|(name, _)| name.as_str()).collect();
    let detail = target
        .reader()
        .read_detail(curves, &coarse_names, &ALL_STEPS, limit)
        .map_err(curve_error_to_status)?;

    let selected = requested().map(|(name, curve)| {
        let points = detail.get(name).unwrap_or(&curve.sample).select(&ALL_STEPS, limit);
        let points = points.iter().map(|point| Point {
            step: point.step,
            at_ms: point.at_ms,
            value: point.value,
        });
        (name.clone(), points.collect())
    });
    Ok(selected.collect())
}

/// Adds a single point for each metric that has a last value but no series.
fn add_last_values(
    series: &mut BTreeMap<String, Vec<Point>>,
    task: &Task,
    selection: AttemptSelection,
) {
    // While an attempt runs, the task's result is that of the attempt before it.
    let is_running = task.attempts.last().is_some_and(|attempt| attempt.outcome.is_none());
    if !is_running && selection_has_last_values(task, selection) {
        let at_ms = task.ended_at.map_or(0, |at| at.0);
        for (name, &value) in &task.result.metrics {
            series.entry(name.clone()).or_insert_with(|| vec![Point { step: 0, at_ms, value }]);
        }
    }
}

/// Returns the last minute of samples for each device that a task currently holds. Only the last
/// sample has all fields.
fn device_series(ctx: &ServerContext, task: &Task) -> Vec<DeviceSeries> {
    let attempt = task.attempts.last().filter(|it| it.outcome.is_none() && !it.is_freed());
    let workers = attempt.into_iter().flat_map(|attempt| &attempt.workers);

    let mut series = Vec::new();
    for worker in workers.filter(|worker| !worker.devices.is_empty()) {
        let node_devices = ctx.soft_state.devices(&worker.node).into_iter();
        let held_devices = node_devices.filter(|device| worker.devices.contains(&device.uuid));
        series.extend(held_devices.filter_map(|device| {
            let last = device.last?;
            let mut samples = ctx.soft_state.recent_device_samples(&worker.node, &device.uuid);
            samples.retain(|sample| sample.at_ms < last.at_ms);
            samples.push(last);
            Some(DeviceSeries { node: worker.node.to_string(), device: device.uuid, samples })
        }));
    }
    series
}

/// Returns the device usage of a task's attempts. In the message, `unread_ms` is the time without
/// samples, and `slowed_ms` the time for which the device was throttled.
fn device_usage(task: &Task) -> Vec<DeviceUse> {
    let attempt_usage = |attempt: &Attempt| {
        let key = AttemptKey { task: task.key.clone(), number: attempt.number };
        let uses = attempt.device_usage.iter().map(|usage| {
            let worker = WorkerKey { attempt: key.clone(), rank: usage.rank };
            let node =
                attempt.workers.get(usage.rank as usize).map(|worker| worker.node.to_string());
            DeviceUse {
                worker: worker.to_string(),
                node: node.unwrap_or_default(),
                device: usage.uuid.clone(),
                time_ms: usage.time.0,
                unread_ms: usage.unsampled.0,
                utilization_ratio: usage
                    .busy_permille
                    .map(|permille| f64::from(permille) / 1_000.0),
                utilization_parts: usage
                    .busy_percent_by_interval
                    .iter()
                    .map(|percent| percent.map_or(f64::NAN, |percent| f64::from(percent) / 100.0))
                    .collect(),
                memory_peak_bytes: usage.memory_peak.map(|bytes| bytes.0),
                energy_joules: usage.energy_joules.map(|joules| joules as f64),
                slowed_ms: usage.throttled.map(|throttled| throttled.0),
                share_thousandths: attempt
                    .workers
                    .get(usage.rank as usize)
                    .and_then(|worker| worker.gpu_share),
            }
        });
        uses.collect::<Vec<_>>()
    };
    task.attempts.iter().flat_map(attempt_usage).collect()
}

#[cfg(test)]
mod tests {
    use runyard_consensus::PeerId;
    use runyard_proto::v1::SubmitRequest;

    use super::*;
    use crate::api::runs::plan::plan;
    use crate::testing::coordinator;

    #[test]
    fn only_downsampling_that_the_caller_did_not_ask_for_is_counted() {
        let mut curves = TaskCurves::default();
        for (name, count) in [("long", 1_100_000), ("medium", 600_000), ("short", 10)] {
            let curve = curves.metrics.entry(name.to_owned()).or_default();
            (0..count).for_each(|_| curve.sample.push(None, 0, 1.0, 1_024));
        }
        let limit = |points_max: u32, names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            let request = MetricsRequest { points_max, names, ..Default::default() };
            let limit = PointLimit::new(&curves, &request, POINTS_MAX);
            (limit.per_series, limit.downsampled_count)
        };
        assert_eq!(limit(400, &[]), (400, 0));
        assert_eq!(limit(1_000_000, &[]), (333_333, 2));
        assert_eq!(limit(1_000_000, &["medium"]), (1_000_000, 0));
        assert_eq!(limit(1_000_000, &["long"]), (1_000_000, 1));

        // The second task with such a series no longer fits.
        let request = MetricsRequest { names: vec!["medium".into()], ..Default::default() };
        let mut points_left = POINTS_MAX as u64;
        let fits = [1, 2].map(|_| PointLimit::whole(&curves, &request, &mut points_left).is_ok());
        assert_eq!(fits, [true, false]);
    }

    #[tokio::test]
    async fn f12_partitioned_coordinator_rejects_metrics_and_plan_requests() {
        let (ctx, _dir) = coordinator(vec![PeerId(1), PeerId(2)]).await;
        let request = MetricsRequest { target: "digits-1".into(), ..Default::default() };
        let metrics = metrics(&ctx, request);
        let pipeline = "version: 3\nname: one\nstages:\n  a: { run: 'true' }\n".to_owned();
        let request = SubmitRequest { pipeline, ..Default::default() };
        let (metrics, plan) = tokio::join!(metrics, plan(&ctx, request));
        for refused in [
            metrics.expect_err("others may know the run"),
            plan.expect_err("others may have run it"),
        ] {
            assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
        }
    }
}
