//! Ships a running worker's metrics: the latest values go into its report, and all lines into the
//! store.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runyard_blobs::segment::SegmentRecord;
use runyard_proto::agent::{Channel, RungValues, WorkerReport};
use runyard_runtime::clock;
use tokio::time::Instant;

use super::LogContext;
use super::upload::{self, SEGMENT_BYTES, SegmentBuilder, SegmentSealError};
use crate::fault::{WorkerFailure, blocking};
use crate::worker::{MetricsTracker, SERIES_BYTES_MAX, WorkerHandle, open_stage_file};

/// Interval between size checks of the metrics file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time that lines wait before they are sealed into the store.
const SEAL_AFTER: Duration = Duration::from_secs(30);

/// Ships a worker's metrics until the worker ends.
pub(crate) async fn follow(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>) {
    let file = job.workspace(&ctx.paths).metrics();
    let mut series = MetricsShipper::new(ctx, job);
    loop {
        let over = tokio::time::timeout(POLL_INTERVAL, job.ended()).await.is_ok();
        let size = file.symlink_metadata().map_or(0, |meta| meta.len());
        if size > series.read_to && !series.read().await {
            return;
        }
        if series.seal(over).await.is_err() || over {
            return;
        }
    }
}

struct MetricsShipper {
    ctx: Arc<LogContext>,
    job: Arc<WorkerHandle>,
    metrics: MetricsTracker,
    read_to: u64,
    /// The series is sealed up to this offset. `None` until the coordinator has been asked.
    sealed_to: Option<u64>,
    /// Records read but not yet sealed.
    waiting: Vec<SegmentRecord>,
    waiting_bytes: usize,
    waiting_since: Option<Instant>,
}

impl MetricsShipper {
    fn new(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>) -> Self {
        Self {
            ctx: ctx.clone(),
            job: job.clone(),
            metrics: MetricsTracker::new(job.spec().rung_rule.as_ref()),
            read_to: 0,
            sealed_to: None,
            waiting: Vec::new(),
            waiting_bytes: 0,
            waiting_since: None,
        }
    }

    /// Reads newly written metrics. Returns `false` if the file is no longer readable or sealing
    /// fails.
    async fn read(&mut self) -> bool {
        if self.sealed_to.is_none() {
            match upload::sealed_to(&self.ctx, &self.job.key, Channel::Metrics).await {
                Ok(at) => self.sealed_to = Some(at),
                Err(_) => return false,
            }
        }
        let sealed = self.sealed_to.unwrap_or(0);
        let count = |rungs: Option<&RungValues>| rungs.map_or(0, |rungs| rungs.values.len());
        let rungs_before = count(self.metrics.rungs());
        let root = self.job.folder(&self.ctx.paths).join("space");
        loop {
            let (root, from) = (root.clone(), self.read_to);
            let bytes = match blocking(move || chunk(&root, from)).await {
                Ok(bytes) => bytes,
                Err(fault) => {
                    tracing::info!(worker = %self.job.key, reason = fault.reason, "metrics");
                    return false;
                }
            };
            if bytes.is_empty() {
                break;
            }
            self.metrics.push(&bytes);
            let end = self.read_to + bytes.len() as u64;
            self.keep(&bytes, sealed);
            self.read_to = end;
            if self.waiting_bytes >= SEGMENT_BYTES
                && self.seal_pending_records(false).await.is_err()
            {
                return false;
            }
        }
        let last = self.metrics.last().clone();
        let end = self.read_to;
        let update = |report: &mut WorkerReport| {
            // When the worker ends, the whole file is read again; do not overwrite those final
            // values.
            if report.exit.is_none() {
                report.metrics = last;
                report.metrics_end = end.min(SERIES_BYTES_MAX);
                report.rungs = self.metrics.rungs().cloned();
            }
        };
        // The leader may stop the trial at a new rung, so that report does not wait.
        if count(self.metrics.rungs()) > rungs_before {
            self.ctx.outbox.update_soon(&self.job.key, update);
        } else {
            self.ctx.outbox.update_later(&self.job.key, update);
        }
        true
    }

    /// Queues the bytes after offset `sealed` for sealing.
    fn keep(&mut self, bytes: &Bytes, sealed: u64) {
        let skip = usize::try_from(sealed.saturating_sub(self.read_to)).unwrap_or(usize::MAX);
        // Cap the series so that one worker cannot exhaust the store or its readers.
        let room = SERIES_BYTES_MAX.saturating_sub(self.read_to);
        let end = usize::try_from(room).unwrap_or(usize::MAX).min(bytes.len());
        if skip >= end {
            return;
        }
        let data = bytes.slice(skip..end);
        self.waiting_bytes += data.len();
        self.waiting_since.get_or_insert_with(Instant::now);
        self.waiting.push(SegmentRecord {
            offset: self.read_to + skip as u64,
            at_ms: clock::utc_ms(),
            stderr: false,
            data,
            cut_bytes: 0,
        });
    }

    async fn seal(&mut self, over: bool) -> Result<(), SegmentSealError> {
        let due = self.waiting_since.is_some_and(|since| since.elapsed() >= SEAL_AFTER);
        if over && self.read_to > 0 || due {
            return self.seal_pending_records(over).await;
        }
        Ok(())
    }

    async fn seal_pending_records(&mut self, last: bool) -> Result<(), SegmentSealError> {
        let (ctx, key) = (&self.ctx, &self.job.key);
        let records = std::mem::take(&mut self.waiting);
        (self.waiting_bytes, self.waiting_since) = (0, None);
        let end = self.read_to.min(SERIES_BYTES_MAX);
        let from = records.first().map_or(end, |record| record.offset);
        let mut draft = SegmentBuilder::new(from);
        let pushed = records.iter().try_for_each(|record| draft.push(record));
        let part = match pushed.and_then(|()| draft.finish()) {
            Ok(part) => part,
            Err(error) => {
                tracing::warn!(worker = %key, %error, "failed to build metrics segment");
                return Err(SegmentSealError::OffsetMismatch);
            }
        };
        let sealed = match part {
            Some(part) => {
                upload::upload_and_seal_segment(ctx, key, Channel::Metrics, &part, last).await?
            }
            None if last => upload::close(ctx, key, Channel::Metrics, from).await?,
            None => return Ok(()),
        };
        self.sealed_to = Some(sealed);
        Ok(())
    }
}

/// Reads up to 1 MiB of the metrics file at `from`. The stage controls the file, so it may be
/// missing or not a regular file.
fn chunk(root: &Path, from: u64) -> Result<Bytes, WorkerFailure> {
    let mut file = open_stage_file(root, "run/metrics.jsonl").map_err(WorkerFailure::failure)?;
    let read = |file: &mut std::fs::File| {
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.take(1 << 20).read_to_end(&mut bytes)?;
        Ok::<_, std::io::Error>(bytes)
    };
    read(&mut file).map(Bytes::from).map_err(|error| WorkerFailure::error(error.to_string()))
}
