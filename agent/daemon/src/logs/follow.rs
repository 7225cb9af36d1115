//! Ships a worker's log from its spool, where the shim writes it, to the blob store. A segment is
//! sealed (uploaded and recorded by the coordinator) at 8 MiB, after holding data for 30 s, or when
//! the log ends.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runyard_blobs::segment::SegmentRecord;
use runyard_proto::agent::Channel;
use runyard_runtime::WorkerError;
use runyard_runtime::spool::{OutputStream, RecordBody, SpoolReader};
use runyard_transport::task::blocking;
use runyard_types::WorkerKey;
use tokio::sync::watch;
use tokio::time::Instant;

use super::LogContext;
use super::upload::{self, LogSegment, SEGMENT_BYTES, SegmentBuilder, SegmentSealError};
use crate::fault::WorkerFailure;
use crate::worker::WorkerHandle;

/// Bytes read from a spool at a time.
pub(super) const READ_BYTES: usize = 256 << 10;
/// Maximum time that output waits before it is sealed into the store.
const SEAL_AFTER: Duration = Duration::from_secs(30);
/// Interval between size checks of a growing spool.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between polls without a notification, since notifications can be lost.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Ships a worker's log until all of it is in the store. Returns `false` if it was never
/// acknowledged as complete because the cluster no longer knows the worker.
pub(crate) async fn follow(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>) -> bool {
    // Part of an adopted worker's log may already be sealed.
    ship(ctx, job, /* may_be_sealed */ job.is_adopted()).await
}

/// Ships what the cluster lacks of a log that it has acknowledged before. That is nothing, unless it was restored.
pub(crate) async fn resend(ctx: &Arc<LogContext>, key: &WorkerKey, job: Option<Arc<WorkerHandle>>) {
    match job {
        Some(job) if job.is_finished() => drop(ship(ctx, &job, /* may_be_sealed */ true).await),
        // The worker never ran on this node, or its directory is gone.
        _ => close(ctx, key).await,
    }
}

async fn ship(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>, may_be_sealed: bool) -> bool {
    let mut log = LogShipper {
        ctx: ctx.clone(),
        job: job.clone(),
        spool: job.shim_path(&ctx.paths).join("spool"),
        offset: 0,
        reader: None,
        prune_to: 0,
        head_bytes: job.spec().log_quota_bytes / 2,
    };

    if may_be_sealed {
        match upload::fetch_sealed_offset(ctx, &job.key, Channel::Log).await {
            Ok(offset) => log.move_to(offset),
            Err(SegmentSealError::UnknownWorker) => return false,
            Err(SegmentSealError::OffsetMismatch) => {}
        }
    }

    loop {
        log.wait().await;
        let has_ended = job.is_finished();
        match log.seal(has_ended).await {
            Ok(true) => return true,
            Ok(false) => {}
            Err(SegmentSealError::UnknownWorker) => return false,
            Err(SegmentSealError::OffsetMismatch) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Marks as complete the log of a worker that has no spool on this node.
pub(crate) async fn close(ctx: &Arc<LogContext>, key: &WorkerKey) {
    loop {
        let offset = match upload::fetch_sealed_offset(ctx, key, Channel::Log).await {
            Ok(offset) => offset,
            Err(SegmentSealError::OffsetMismatch) => 0,
            Err(SegmentSealError::UnknownWorker) => return,
        };
        match upload::close(ctx, key, Channel::Log, offset).await {
            Ok(_) | Err(SegmentSealError::UnknownWorker) => return,
            Err(SegmentSealError::OffsetMismatch) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

struct LogShipper {
    ctx: Arc<LogContext>,
    job: Arc<WorkerHandle>,
    spool: PathBuf,
    /// The log is sealed up to this offset.
    offset: u64,
    /// Kept between consecutive rounds, so that reading resumes without rescanning the spool
    /// segment.
    reader: Option<SpoolReader>,
    /// The sealed offset before the latest round. Pruning lags by one round, because a reader that
    /// started earlier may still need the latest round's bytes from the spool.
    prune_to: u64,
    /// Half the log quota, or 0 without a quota. Output beyond this offset is shipped only after
    /// the worker ends, when it is known what the quota retains.
    head_bytes: u64,
}

impl LogShipper {
    fn move_to(&mut self, offset: u64) {
        self.offset = offset;
        self.job.set_log_sealed_to(offset);
    }

    /// Waits until there is something to seal.
    async fn wait(&self) {
        // Counts the notifications that the spool has grown.
        let mut output = self.job.events.output.subscribe();
        let mut deadline: Option<Instant> = None;
        // A worker started by this agent has been watched from the start, so no event means no
        // output.
        let mut is_silent =
            self.offset == 0 && !self.job.is_adopted() && *output.borrow_and_update() == 0;

        loop {
            output.mark_unchanged();
            if self.job.is_finished() {
                return;
            }

            // Output beyond the head of a log with a quota waits for the worker to end.
            let may_seal = self.head_bytes == 0 || self.offset < self.head_bytes;
            let size = if std::mem::take(&mut is_silent) { 0 } else { self.spool_bytes() };
            if may_seal && size > 0 {
                let due = *deadline.get_or_insert_with(|| Instant::now() + SEAL_AFTER);
                if size >= SEGMENT_BYTES as u64 || Instant::now() >= due {
                    return;
                }
            }

            let until = deadline.unwrap_or_else(|| Instant::now() + FALLBACK_POLL_INTERVAL);
            let until = until.min(Instant::now() + FALLBACK_POLL_INTERVAL);
            // Cancel-safe: the branches only observe counters and a timer.
            tokio::select! {
                () = self.job.wait_until_finished() => return,
                () = wait_for_growth(&mut output) => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
    }

    /// Estimates the unsealed bytes in the spool, including framing.
    fn spool_bytes(&self) -> u64 {
        let Ok(entries) = std::fs::read_dir(&self.spool) else { return 0 };
        let mut segments: Vec<(u64, u64)> = entries
            .flatten()
            .filter_map(|entry| {
                let name = entry.file_name();
                let start = name.to_str()?.strip_suffix(".seg")?.parse().ok()?;
                Some((start, entry.metadata().ok()?.len()))
            })
            .collect();
        segments.sort_unstable();

        // Count the spool segments after the sealed offset, plus an estimate of the rest of the
        // segment that contains it.
        let later_bytes: u64 =
            segments.iter().filter(|(start, _)| *start >= self.offset).map(|(_, len)| len).sum();
        let containing = segments.iter().rev().find(|(start, _)| *start < self.offset);
        later_bytes
            + containing.map_or(0, |(start, len)| (start + len).saturating_sub(self.offset) / 2)
    }

    /// Seals the available output; with `has_ended`, the whole log. Returns `true` once the log is
    /// complete and acknowledged.
    async fn seal(&mut self, has_ended: bool) -> Result<bool, SegmentSealError> {
        // The shim recorded an empty log, so there is nothing to read.
        if has_ended
            && self.offset == 0
            && self.natural_exit_status().is_some_and(|status| status.log_end_offset == 0)
        {
            return Ok(true);
        }

        loop {
            let batch = match self.read(has_ended).await {
                Ok(batch) => batch,
                Err(fault) => {
                    tracing::warn!(worker = %self.job.key, reason = fault.reason, "failed to read log spool");
                    tokio::time::sleep(FALLBACK_POLL_INTERVAL).await;
                    return Ok(false);
                }
            };

            let ShipBatch { segment, is_last } = batch;
            let sealed = match segment {
                Some(segment) => {
                    upload::upload_and_seal_segment(
                        &self.ctx,
                        &self.job.key,
                        Channel::Log,
                        &segment,
                        is_last,
                    )
                    .await
                }
                None if is_last => return self.close().await,
                None => return Ok(false),
            };

            match sealed {
                Ok(end) => self.advance(end).await,
                Err(SegmentSealError::OffsetMismatch) => {
                    let offset =
                        upload::fetch_sealed_offset(&self.ctx, &self.job.key, Channel::Log).await?;
                    self.move_to(offset);
                    return Err(SegmentSealError::OffsetMismatch);
                }
                Err(error) => return Err(error),
            }

            if is_last {
                return Ok(true);
            }
            if !has_ended && self.head_bytes > 0 && self.offset >= self.head_bytes {
                return Ok(false);
            }
        }
    }

    /// Marks the log complete at the sealed offset. A worker that exited normally with an empty log
    /// says so in its report, which saves an RPC.
    async fn close(&mut self) -> Result<bool, SegmentSealError> {
        if self.offset == 0 && self.natural_exit_status().is_some() {
            return Ok(true);
        }
        upload::close(&self.ctx, &self.job.key, Channel::Log, self.offset).await.map(|_| true)
    }

    /// Returns the exit status if the worker exited on its own.
    fn natural_exit_status(&self) -> Option<runyard_runtime::ExitStatus> {
        let status = self.job.read_exit_status(&self.ctx.paths).ok().flatten()?;
        (status.reason == runyard_runtime::ExitReason::Exit).then_some(status)
    }

    async fn read(&mut self, has_ended: bool) -> Result<ShipBatch, WorkerFailure> {
        let offset = self.offset;
        let previous_reader = self.reader.take().filter(|reader| reader.offset() == offset);
        let reader =
            previous_reader.unwrap_or_else(|| SpoolReader::open(&self.spool).read_from(offset));

        let status = match self.job.read_exit_status(&self.ctx.paths) {
            Ok(status) => status,
            // The status holds the log's length; ending the log without it could truncate it.
            Err(error @ WorkerError::Io(_)) => {
                return Err(WorkerFailure::system_error_from(&error));
            }
            // A corrupt status will not recover, so take the length from the spool itself.
            Err(_) => None,
        };
        let log_end = status.map(|status| status.log_end_offset);

        let (batch, reader) = blocking(move || read(reader, offset, has_ended, log_end)).await??;
        // Drop an idle reader to free its buffer.
        self.reader = batch.segment.is_some().then_some(reader);
        Ok(batch)
    }

    async fn advance(&mut self, end: u64) {
        let prune_to = std::mem::replace(&mut self.prune_to, end);
        self.move_to(end);
        self.ctx
            .outbox
            .update_later(&self.job.key, |report| report.log_end = report.log_end.max(end));

        let spool = self.spool.clone();
        let pruned = blocking(move || {
            SpoolReader::open(spool)
                .prune(prune_to)
                .map_err(|error| WorkerFailure::system_error_from(&error))
        });
        if let Err(fault) = WorkerFailure::flatten(pruned.await) {
            tracing::warn!(worker = %self.job.key, reason = fault.reason, "failed to prune log spool");
        }
    }
}

struct ShipBatch {
    segment: Option<LogSegment>,
    is_last: bool,
}

fn read(
    mut reader: SpoolReader,
    offset: u64,
    has_ended: bool,
    log_end: Option<u64>,
) -> Result<(ShipBatch, SpoolReader), WorkerFailure> {
    let mut builder = SegmentBuilder::new(offset);
    let mut bytes = 0;
    // Read in small pieces and compress each before the next, so that a verbose worker costs no
    // more memory than its segment.
    while bytes < SEGMENT_BYTES && !reader.ended() {
        let limit = READ_BYTES.min(SEGMENT_BYTES - bytes);
        let records =
            if has_ended { reader.poll_final(limit, log_end) } else { reader.poll_new(limit) };
        let records = records.map_err(|error| WorkerFailure::system_error_from(&error))?;
        if records.is_empty() {
            break;
        }
        for record in records.into_iter().map(to_segment_record) {
            bytes += record.data.len();
            builder.push(&record).map_err(|error| WorkerFailure::system_error_from(&error))?;
        }
    }

    let segment = builder.finish().map_err(|error| WorkerFailure::system_error_from(&error))?;
    // The end is final only once the writer has gone.
    Ok((ShipBatch { segment, is_last: has_ended && reader.ended() }, reader))
}

/// Converts a spool record to a segment record.
pub(super) fn to_segment_record(record: runyard_runtime::spool::SpoolRecord) -> SegmentRecord {
    let (data, cut_bytes) = match record.body {
        RecordBody::Data(data) => (Bytes::from(data), 0),
        // A gap in the log, such as output that was dropped because of the quota.
        RecordBody::Cut { len, .. } => (Bytes::new(), len),
        RecordBody::End => (Bytes::new(), 0),
    };
    SegmentRecord {
        offset: record.offset,
        at_ms: record.at_ms,
        stderr: record.stream == OutputStream::Stderr,
        data,
        dropped_bytes: cut_bytes,
    }
}

/// Waits until the counter changes.
pub(super) async fn wait_for_change(counter: &mut watch::Receiver<u64>) {
    if counter.changed().await.is_err() {
        // The sender lives as long as the worker handle that the caller holds.
        std::future::pending::<()>().await;
    }
}

/// Waits until the spool has grown, then a little longer. Most workers with little output end
/// during the delay, and a constantly growing spool is not polled constantly.
async fn wait_for_growth(counter: &mut watch::Receiver<u64>) {
    wait_for_change(counter).await;
    tokio::time::sleep(POLL_INTERVAL).await;
}
