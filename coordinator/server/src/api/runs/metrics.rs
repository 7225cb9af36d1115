//! Serves the metric series of tasks, from sealed segments and live device samples.

use std::collections::BTreeMap;

use runyard_blobs::manifest_chain::segments_from;
use runyard_blobs::segment::Segment;
use runyard_evaluation::metrics::{Line, Lines, NAMES_MAX};
use runyard_proto::v1::{DeviceSeries, DeviceUse, MetricsRequest, MetricsResponse, Point, Series};
use runyard_state::entity::{Attempt, Task};
use runyard_types::{AttemptKey, WorkerKey};
use tonic::Status;

use crate::api::names;
use crate::context::ServerContext;
use crate::grpc_status::{self, status};

/// Default limit on the points returned per series.
const POINTS_MAX: usize = 10_000;
/// Limit on the total points of a task's series in memory, and on the total points in a response.
/// The more series there are, the fewer points each gets.
const POINTS_OF_TASK_MAX: usize = 1_000_000;
/// Maximum number of series in one response.
const SERIES_ANSWERED_MAX: usize = 50_000;

pub(super) async fn metrics(
    ctx: &ServerContext,
    request: MetricsRequest,
) -> Result<MetricsResponse, Status> {
    ctx.replicated.linearizable_view().await.map_err(status)?;
    let ctx = ctx.clone();
    tokio::task::spawn_blocking(move || read(&ctx, &request))
        .await
        .map_err(grpc_status::task_failed("read metrics"))?
}

fn read(ctx: &ServerContext, request: &MetricsRequest) -> Result<MetricsResponse, Status> {
    let project = names::project(&request.project)?;
    let view = ctx.replicated.local_view();
    let target = names::target(&view.state, &project, &request.target)?;
    let limit = if request.points_max == 0 { POINTS_MAX } else { request.points_max as usize };
    let mut answer = MetricsResponse::default();
    let tasks = target.tasks(&view.state);
    let count = tasks.len();
    let has_kept_series = tasks.iter().any(|task| {
        task.attempts.last().is_some_and(|last| view.state.log_expiry(&task.key, last).is_none())
    });
    for task in tasks {
        answer.devices.extend(devices(ctx, task));
        answer.used.extend(used(task));
        let mut series = TaskSeries::default();
        let worker = task.attempts.last().and_then(|attempt| attempt.workers.first());
        let newest = worker.and_then(|worker| worker.metrics.manifest);
        let expiry = |task: &Task| view.state.log_expiry(&task.key, task.attempts.last()?);
        let expired = newest.and_then(|_| expiry(task));
        // After a retry, expired series must not hide those that are kept. They have their last value.
        if let Some(reason) = expired.as_ref().filter(|_| !has_kept_series) {
            return Err(Status::not_found(format!(
                "the metric series of {0} have {reason}; `runyard describe {0}` shows their last values",
                task.key
            )));
        }
        let segments = segments_from(&ctx.store, &project, newest.filter(|_| expired.is_none()), 0);
        // A line may be split anywhere, including across segments.
        let (mut lines, mut at_ms) = (Lines::default(), 0);
        for reference in segments.map_err(grpc_status::list)? {
            let bytes = ctx.store.get_blob(&project, &reference.digest);
            let bytes = bytes.map_err(grpc_status::store)?;
            at_ms = points(bytes, &mut lines, &mut series)?.unwrap_or(at_ms);
        }
        lines.finish(|line| series.take(line, at_ms));
        for (name, value) in &task.result.metrics {
            if !series.0.contains_key(name) {
                series.put(name, None, task.ended_at.map_or(0, |at| at.0), *value);
            }
        }
        series.0.retain(|name, _| request.names.is_empty() || request.names.contains(name));
        if answer.series.len() + series.0.len() > SERIES_ANSWERED_MAX {
            return Err(Status::failed_precondition(format!(
                "{} has more than {SERIES_ANSWERED_MAX} series; request one of its tasks, or select metrics \
                 by name",
                request.target
            )));
        }
        let limit = limit.min(POINTS_OF_TASK_MAX / (count * series.0.len()).max(1)).max(2);
        for (name, points) in series.0 {
            let points = downsample_points(points.into_points(), limit);
            let label = task.label.clone();
            answer.series.push(Series { task: task.key.to_string(), name, points, label });
        }
    }
    Ok(answer)
}

/// Returns the last minute of samples for each device that a task currently holds. Only the last
/// sample has all fields.
fn devices(ctx: &ServerContext, task: &Task) -> Vec<DeviceSeries> {
    let attempt = task.attempts.last().filter(|attempt| attempt.outcome.is_none());
    let workers = attempt.into_iter().flat_map(|attempt| &attempt.workers);
    let mut held = Vec::new();
    for worker in workers.filter(|worker| !worker.devices.is_empty()) {
        let read = ctx.live.devices(&worker.node).into_iter();
        let own = read.filter(|device| worker.devices.contains(&device.uuid));
        held.extend(own.filter_map(|device| {
            let last = device.last?;
            let mut samples = ctx.live.trend(&worker.node, &device.uuid);
            samples.retain(|before| before.at_ms < last.at_ms);
            samples.push(last);
            Some(DeviceSeries { node: worker.node.to_string(), device: device.uuid, samples })
        }));
    }
    held
}

/// Returns the device usage of a task's attempts.
fn used(task: &Task) -> Vec<DeviceUse> {
    let of = |attempt: &Attempt| {
        let key = AttemptKey { task: task.key.clone(), number: attempt.number };
        let uses = attempt.used.iter().map(|one| {
            let worker = WorkerKey { attempt: key.clone(), rank: one.rank };
            let node = attempt.workers.get(one.rank as usize).map(|worker| worker.node.to_string());
            DeviceUse {
                worker: worker.to_string(),
                node: node.unwrap_or_default(),
                device: one.uuid.clone(),
                time_ms: one.time.0,
                unread_ms: one.unread.0,
                utilization_ratio: one.busy_permille.map(|part| f64::from(part) / 1_000.0),
                utilization_parts: one
                    .parts_percent
                    .iter()
                    .map(|part| part.map_or(f64::NAN, |part| f64::from(part) / 100.0))
                    .collect(),
                memory_peak_bytes: one.memory_peak.map(|bytes| bytes.0),
                energy_joules: one.energy_joules.map(|joules| joules as f64),
                slowed_ms: one.slowed.map(|slowed| slowed.0),
                share_thousandths: attempt.workers.get(one.rank as usize).and_then(|own| own.share),
            }
        });
        uses.collect::<Vec<_>>()
    };
    task.attempts.iter().flat_map(of).collect()
}

/// Parses a segment, whose records are fragments of lines, into `series`. Returns the timestamp of
/// its last record.
fn points(
    bytes: bytes::Bytes,
    lines: &mut Lines,
    series: &mut TaskSeries,
) -> Result<Option<u64>, Status> {
    let segment = Segment::open(bytes).map_err(|error| Status::data_loss(error.to_string()))?;
    let mut at_ms = None;
    for record in segment.records_from(0) {
        let record = record.map_err(|error| Status::data_loss(error.to_string()))?;
        at_ms = Some(record.at_ms);
        lines.push(&record.data, |line| series.take(line, record.at_ms));
    }
    Ok(at_ms)
}

/// The series of a task, by name.
#[derive(Debug, Default)]
struct TaskSeries(BTreeMap<String, DownsampledSeries>);

impl TaskSeries {
    /// Adds the points of a line. The agent has already reported any invalid line.
    fn take(&mut self, line: Line, at_ms: u64) {
        for (name, value) in line.values {
            self.put(&name, line.step, at_ms, value);
        }
    }

    /// Adds a point. If it has no step, its index in the series is used.
    fn put(&mut self, name: &str, step: Option<i64>, at_ms: u64, value: f64) {
        let most = (POINTS_OF_TASK_MAX / self.0.len().max(1)).clamp(2, 2 * POINTS_MAX);
        if !self.0.contains_key(name) {
            if self.0.len() >= NAMES_MAX {
                return;
            }
            self.0.insert(name.to_owned(), DownsampledSeries::default());
        }
        if let Some(series) = self.0.get_mut(name) {
            let step = step.unwrap_or(series.seen as i64);
            series.push(Point { step, at_ms, value }, most);
        }
    }
}

/// A bounded sample of a series of any length: every n-th point, plus the newest.
#[derive(Debug, Default)]
struct DownsampledSeries {
    points: Vec<Point>,
    newest: Option<Point>,
    seen: usize,
    /// A point is kept if its index is a multiple of `2^halvings`.
    halvings: u32,
}

impl DownsampledSeries {
    fn push(&mut self, point: Point, most: usize) {
        if self.seen.trailing_zeros() >= self.halvings {
            self.points.push(point);
            self.newest = None;
        } else {
            self.newest = Some(point);
        }
        self.seen += 1;
        if self.points.len() > most {
            // The newest point may be among those that are dropped.
            let newest =
                self.points.last().filter(|_| self.points.len().is_multiple_of(2)).cloned();
            let mut at = 0;
            self.points.retain(|_| {
                at += 1;
                at % 2 == 1
            });
            self.halvings += 1;
            self.newest = newest;
        }
    }

    fn into_points(mut self) -> Vec<Point> {
        self.points.extend(self.newest);
        self.points
    }
}

/// Downsamples to every n-th point, always including the last.
fn downsample_points(points: Vec<Point>, limit: usize) -> Vec<Point> {
    if points.len() <= limit || limit == 0 {
        return points;
    }
    let stride = points.len().div_ceil(limit);
    let last = points.len() - 1;
    points
        .into_iter()
        .enumerate()
        .filter(|(at, _)| at % stride == 0 || *at == last)
        .map(|(_, point)| point)
        .collect()
}

#[cfg(test)]
mod tests {
    use runyard_blobs::segment::{SegmentRecord, SegmentWriter};
    use runyard_consensus::PeerId;
    use runyard_proto::v1::SubmitRequest;

    use super::*;
    use crate::api::runs::plan::plan;
    use crate::testing::coordinator;

    #[tokio::test]
    async fn f12_partitioned_coordinator_rejects_metrics_and_plan_requests() {
        let (ctx, _dir) = coordinator(vec![PeerId(1), PeerId(2)]).await;
        let request = MetricsRequest { target: "digits-1".into(), ..Default::default() };
        let refused = metrics(&ctx, request).await.expect_err("others may know the run");
        assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
        let pipeline = "version: 1\nname: one\nstages:\n  a: { run: 'true' }\n".to_owned();
        let request = SubmitRequest { pipeline, ..Default::default() };
        let refused = plan(&ctx, request).await.expect_err("others may have run it");
        assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
    }

    fn segment(from: u64, at_ms: u64, text: &str) -> bytes::Bytes {
        let mut writer = SegmentWriter::new(from).expect("a writer");
        let data = bytes::Bytes::copy_from_slice(text.as_bytes());
        let record = SegmentRecord { offset: from, at_ms, stderr: false, data, cut_bytes: 0 };
        writer.push(&record).expect("a record");
        writer.finish().expect("a segment")
    }

    #[test]
    fn metrics_line_split_across_segments_is_parsed_as_one_line() {
        let text =
            "{\"step\":1,\"loss\":0.5}\n{\"step\":2,\"loss\":0.25}\n{\"step\":3,\"loss\":0.125}";
        for cut in 0..=text.len() {
            let (mut series, mut lines) = (TaskSeries::default(), Lines::default());
            for (from, at_ms, part) in [(0, 10, &text[..cut]), (cut, 20, &text[cut..])] {
                if !part.is_empty() {
                    let bytes = segment(from as u64, at_ms, part);
                    assert_eq!(
                        points(bytes, &mut lines, &mut series).expect("readable"),
                        Some(at_ms)
                    );
                }
            }
            lines.finish(|line| series.take(line, 20));
            let loss = series.0.remove("loss").expect("a series").into_points();
            let found: Vec<(i64, f64)> = loss.iter().map(|p| (p.step, p.value)).collect();
            assert_eq!(found, [(1, 0.5), (2, 0.25), (3, 0.125)], "cut at {cut}");
            assert!(loss.iter().all(|point| point.at_ms >= 10), "each has its time: {loss:?}");
        }
    }

    #[test]
    fn a7_metric_series_preserves_non_finite_values() {
        let (mut series, mut lines) = (TaskSeries::default(), Lines::default());
        let text = "{\"loss\":0.5,\"epoch\":1}\n{\"loss\":NaN,\"epoch\":2}\n";
        points(segment(0, 10, text), &mut lines, &mut series).expect("readable");
        assert_eq!(series.0.len(), 1, "what says when is no metric: {series:?}");
        let loss = series.0.remove("loss").expect("a series").into_points();
        assert_eq!(loss.iter().map(|point| point.step).collect::<Vec<_>>(), [1, 2]);
        assert!(loss[1].value.is_nan(), "{loss:?}");
        let answer = MetricsResponse {
            series: vec![Series { points: loss, ..Series::default() }],
            ..MetricsResponse::default()
        };
        let json = runyard_proto::to_json("runyard.v1.MetricsResponse", &answer).expect("JSON");
        assert_eq!(json["series"][0]["points"][1]["value"], "NaN");
        // The newest point appears exactly once, even after downsampling.
        let mut endless = DownsampledSeries::default();
        for step in 0..9 {
            endless.push(Point { step, at_ms: 7, value: f64::NAN }, 4);
        }
        let steps: Vec<i64> = endless.into_points().iter().map(|point| point.step).collect();
        assert_eq!(steps, [0, 4, 8]);
    }

    #[test]
    fn a39_long_metric_series_is_downsampled_evenly_and_keeps_last_point() {
        let mut series = TaskSeries::default();
        for number in 0..100_003_u32 {
            series.put("loss", None, 7, f64::from(number));
            let held = series.0["loss"].points.len();
            assert!(held <= 2 * POINTS_MAX, "{held} after {number}");
        }
        let points = series.0.remove("loss").expect("a series").into_points();
        assert!(points.len() > POINTS_MAX / 2, "{}", points.len());
        assert!(points.iter().all(|point| point.step as f64 == point.value));
        let gaps: std::collections::BTreeSet<i64> =
            points.windows(2).map(|two| two[1].step - two[0].step).collect();
        assert!(gaps.len() <= 2 && gaps.iter().all(|gap| (1..=8).contains(gap)), "{gaps:?}");
        assert_eq!(points.last().map(|point| point.step), Some(100_002));
        // Many series share the total limit.
        for name in 0..1_000 {
            for number in 0..3_000 {
                series.put(&name.to_string(), Some(number), 7, 1.0);
            }
        }
        for number in 0..NAMES_MAX {
            series.put(&format!("name-{number}"), None, 7, 1.0);
        }
        assert_eq!(series.0.len(), NAMES_MAX);
        let all: usize = series.0.values().map(|series| series.points.len()).sum();
        assert!(all <= POINTS_OF_TASK_MAX * 5 / 2, "{all}");
    }
}
