//! Ships a running worker's metrics: the latest values go into its report, and all lines into the
//! store. The lines come from the stage's `$RUNYARD_METRICS` file and from the merged points, which
//! the agent collects from TensorBoard and MLflow.
//!
//! To *seal* lines is to upload them as a segment, which the coordinator records. A worker's first
//! lines get *early seals*, so that its curves appear soon, and so do those of a curve that is being viewed.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use runyard_proto::agent::{Channel, WorkerReport};
use runyard_support::wall_ms;
use runyard_transport::task::blocking;

use super::LogContext;
use super::gpu_samples::GpuSampler;
use super::seal_schedule::SealSchedule;
use super::series_queue::{SeriesPosition, SeriesQueue};
use super::upload::{self, SEGMENT_BYTES, SegmentBuilder, SegmentSealError};
use crate::fault::WorkerFailure;
use crate::metrics::{
    MERGED_POINTS_FILE, MergedSummary, MetricsTracker, SERIES_FULL_BYTES, read_metrics_chunk,
};
use crate::worker::{self, WorkerHandle};

/// Interval between checks for new metrics.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Bytes of merged points that are read at a time.
const READ_BYTES: u64 = 1 << 20;
/// How often shipping starts over from the coordinator's offset after a rejected segment.
const RESTARTS_MAX: usize = 3;

/// Ships a worker's metrics until the worker ends.
pub(crate) async fn follow(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>) {
    for restart in 0..=RESTARTS_MAX {
        // Part of an adopted worker's series may already be sealed; resume from there.
        let may_be_sealed = restart > 0 || job.is_adopted();
        match ship(ctx, job, may_be_sealed).await {
            Ok(()) | Err(SegmentSealError::UnknownWorker) => return,
            Err(SegmentSealError::OffsetMismatch) => {}
        }
    }
    tracing::warn!(worker = %job.key, "failed to seal metrics; the series ends early");
}

async fn ship(
    ctx: &Arc<LogContext>,
    job: &Arc<WorkerHandle>,
    may_be_sealed: bool,
) -> Result<(), SegmentSealError> {
    let mut sealed = SeriesPosition::default();
    if may_be_sealed {
        let offset = upload::fetch_sealed_offset(ctx, &job.key, Channel::Metrics).await?;
        sealed = SeriesPosition::load(&job.folder(&ctx.paths), offset);
    }

    let mut shipper = MetricsShipper::new(ctx, job, sealed);
    loop {
        let has_ended =
            tokio::time::timeout(POLL_INTERVAL, job.wait_until_finished()).await.is_ok();
        let has_read = shipper.read_stage_file().await?;
        let has_merged = shipper.merge(has_ended).await;
        if has_read || has_merged {
            shipper.report();
        }

        shipper.queue_merged(has_ended).await?;
        if has_ended {
            let is_empty = shipper.queue.end().offset == 0;
            return if is_empty { Ok(()) } else { shipper.seal(has_ended).await };
        }
        shipper.schedule.is_viewed |= job.is_curve_viewed.swap(false, Ordering::Relaxed);
        if shipper.schedule.is_due(&ctx.early_seals, Instant::now()) {
            shipper.seal(has_ended).await?;
        }
    }
}

struct MetricsShipper {
    ctx: Arc<LogContext>,
    job: Arc<WorkerHandle>,
    /// The values in `$RUNYARD_METRICS` up to offset `read_to`.
    metrics: MetricsTracker,
    read_to: u64,
    merged: MergedSummary,
    gpus: GpuSampler,
    queue: SeriesQueue,
    schedule: SealSchedule,
    /// The number of rungs (the steps at which a sweep compares its trials) in the last report.
    rungs_reported: usize,
}

impl MetricsShipper {
    fn new(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>, sealed: SeriesPosition) -> Self {
        Self {
            ctx: ctx.clone(),
            job: job.clone(),
            metrics: MetricsTracker::new(&job.spec()),
            read_to: 0,
            merged: MergedSummary::default(),
            gpus: GpuSampler::default(),
            queue: SeriesQueue::new(sealed),
            schedule: SealSchedule::default(),
            rungs_reported: 0,
        }
    }

    /// Reads and queues what is new in `$RUNYARD_METRICS`. Returns whether there was any.
    async fn read_stage_file(&mut self) -> Result<bool, SegmentSealError> {
        let file = self.job.workspace(&self.ctx.paths).metrics_file().symlink_metadata();
        let size = file.ok().filter(|meta| meta.is_file()).map_or(0, |meta| meta.len());

        let previous_end = self.read_to;
        while self.read_to < size {
            // `space` is the workspace's name in the worker's directory.
            let workspace_root = self.job.folder(&self.ctx.paths).join("space");
            let from = self.read_to;
            let bytes = blocking(move || read_metrics_chunk(&workspace_root, from)).await;
            let Some(bytes) =
                self.ok_or_log(WorkerFailure::flatten(bytes)).filter(|bytes| !bytes.is_empty())
            else {
                break;
            };
            self.metrics.push(&bytes);
            self.queue.push_stage_file(from, &bytes, wall_ms());
            self.read_to += bytes.len() as u64;
            let has_metrics = true;
            self.seal_or_schedule(has_metrics).await?;
        }
        Ok(self.read_to > previous_end)
    }

    /// Merges what is new in the other sources. Returns whether there were metrics among it.
    async fn merge(&mut self, has_ended: bool) -> bool {
        let paths = &self.ctx.paths;
        let spec = self.job.spec();
        let merged = if has_ended {
            worker::merge_all_metrics(paths, &self.job).await
        } else {
            let gpu_lines = if spec.devices.is_empty() {
                Vec::new()
            } else {
                self.gpus.add_samples(&spec.devices, &self.ctx.devices.samples())
            };
            worker::merge_new_metrics(paths, &self.job, gpu_lines).await
        };
        let Some(merged) = self.ok_or_log(merged) else { return false };

        // A duplicate point adds no bytes, but may count for a trial.
        let has_metrics = merged.metric_bytes > self.merged.metric_bytes
            || merged.objective != self.merged.objective;
        self.merged = merged;
        has_metrics
    }

    fn report(&mut self) {
        let mut latest = WorkerReport {
            metrics: self.metrics.latest_values().clone(),
            rungs: self.metrics.rungs(),
            objective: self.metrics.objective(),
            ..WorkerReport::default()
        };
        let was_killed = false;
        self.merged.add_to(&mut latest, was_killed);

        let rungs = latest.rungs.as_ref().map_or(0, |rungs| rungs.values.len());
        let end = (self.read_to + self.merged.metric_bytes).min(SERIES_FULL_BYTES);
        let update = |report: &mut WorkerReport| {
            // When the worker ends, the whole file is read again; do not overwrite those final
            // values.
            if report.exit.is_none() {
                report.metrics = latest.metrics;
                report.rungs = latest.rungs;
                report.objective = latest.objective;
                report.metrics_end = end;
            }
        };

        // The leader may stop the trial at a new rung, so that report does not wait.
        if rungs > std::mem::replace(&mut self.rungs_reported, rungs) {
            self.ctx.outbox.update_soon(&self.job.key, update);
        } else {
            self.ctx.outbox.update_later(&self.job.key, update);
        }
    }

    async fn queue_merged(&mut self, has_ended: bool) -> Result<(), SegmentSealError> {
        // An offset in the file of merged points, like a position's `merged`.
        let end = self.merged.bytes;
        if has_ended {
            let has_more_merged = self.queue.end().merged < end;
            self.queue.finish_stage_file(has_more_merged, wall_ms());
        }

        while self.queue.accepts_merged() && self.queue.end().merged < end {
            let folder = self.job.folder(&self.ctx.paths);
            let from = self.queue.end().merged;
            let lines = blocking(move || {
                merged_lines(&folder, from, end)
                    .map_err(|error| WorkerFailure::system_error_from(&error))
            });
            let lines = WorkerFailure::flatten(lines.await);
            let Some(lines) = self.ok_or_log(lines) else { break };
            self.queue.push_merged(lines, wall_ms());
            // Only GPU samples lie beyond the last metric.
            let has_metrics = from < self.merged.metric_bytes;
            self.seal_or_schedule(has_metrics).await?;
        }
        Ok(())
    }

    /// Starts the wait of the queued records, or seals them if they fill a segment.
    async fn seal_or_schedule(&mut self, has_metrics: bool) -> Result<(), SegmentSealError> {
        match self.queue.end().offset - self.queue.start() {
            0 => {}
            bytes if bytes >= SEGMENT_BYTES as u64 => {
                let is_last = false;
                self.seal(is_last).await?;
            }
            _ => self.schedule.record_queued(has_metrics, Instant::now()),
        }
        Ok(())
    }

    async fn seal(&mut self, is_last: bool) -> Result<(), SegmentSealError> {
        self.queue.flush(wall_ms());
        let (from, end) = (self.queue.start(), self.queue.end());
        self.schedule.record_sealed();

        let mut builder = SegmentBuilder::new(from);
        let pushed = self.queue.take().iter().try_for_each(|record| builder.push(record));
        let (ctx, key) = (&self.ctx, &self.job.key);
        let segment = pushed.and_then(|()| builder.finish()).map_err(|error| {
            tracing::warn!(worker = %key, %error, "failed to build metrics segment");
            SegmentSealError::OffsetMismatch
        })?;

        // Otherwise an offset in the series is the same in `$RUNYARD_METRICS`.
        if end.merged > 0 || self.queue.is_thinned() {
            let folder = self.job.folder(&ctx.paths);
            let save =
                move || end.save(&folder).map_err(|error| WorkerFailure::system_error_from(&error));
            let saved = WorkerFailure::flatten(blocking(save).await);
            self.ok_or_log(saved);
        }

        let sealed_to = match segment {
            Some(segment) => {
                upload::upload_and_seal_segment(ctx, key, Channel::Metrics, &segment, is_last)
                    .await?
            }
            None if is_last => upload::close(ctx, key, Channel::Metrics, from).await?,
            None => return Ok(()),
        };
        // A seal of the previous agent process may have arrived late.
        if sealed_to == end.offset { Ok(()) } else { Err(SegmentSealError::OffsetMismatch) }
    }

    /// Logs a failure to read or write a file. The next poll tries again.
    fn ok_or_log<T>(&self, result: Result<T, WorkerFailure>) -> Option<T> {
        let log = |fault: &WorkerFailure| {
            tracing::debug!(worker = %self.job.key, reason = fault.reason, "failed to access metrics");
        };
        result.inspect_err(log).ok()
    }
}

/// Reads the next whole lines of the merged points, between the offsets `from` and `end`.
fn merged_lines(folder: &Path, from: u64, end: u64) -> std::io::Result<Bytes> {
    let mut bytes = vec![0; (end - from).min(READ_BYTES) as usize];
    fs_err::File::open(folder.join(MERGED_POINTS_FILE))?.file().read_exact_at(&mut bytes, from)?;
    if let Some(last_newline) = bytes.iter().rposition(|byte| *byte == b'\n') {
        bytes.truncate(last_newline + 1);
    }
    Ok(bytes.into())
}
