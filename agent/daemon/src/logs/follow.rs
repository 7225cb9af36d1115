//! A worker's log, from its spool to the store: sealed at 8 MiB, after 30 s with data, or at its end.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runyard_blobs::segment::SegmentRecord;
use runyard_proto::agent::Channel;
use runyard_runtime::WorkerError;
use runyard_runtime::spool::{OutputStream, RecordBody, SpoolReader};
use runyard_types::WorkerKey;
use tokio::sync::watch;
use tokio::time::Instant;

use super::LogContext;
use super::upload::{self, LogSegment, SEGMENT_BYTES, SegmentBuilder, SegmentSealError};
use crate::fault::{WorkerFailure, blocking};
use crate::worker::WorkerHandle;

/// Bytes that are read from a spool at a time.
pub(super) const READ_BYTES: usize = 256 << 10;
/// Output is in the store at the latest so long after it was written.
const SEAL_AFTER: Duration = Duration::from_secs(30);
/// How often the size of a growing spool is looked at.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A look whatever was heard: notices may be dropped.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Seals a worker's log until all of it is in the store. False: it was never acknowledged as
/// complete, because nobody knows the worker any more.
pub(crate) async fn follow(ctx: &Arc<LogContext>, job: &Arc<WorkerHandle>) -> bool {
    let mut log = LogShipper {
        ctx: ctx.clone(),
        job: job.clone(),
        spool: job.shim_path(&ctx.paths).join("spool"),
        at: 0,
        reader: None,
        prune_to: 0,
        head: job.spec().log_quota_bytes / 2,
    };
    // A worker that was adopted may have been sealed in part.
    if job.is_adopted() {
        match upload::sealed_to(ctx, &job.key, Channel::Log).await {
            Ok(at) => log.move_to(at),
            Err(SegmentSealError::Unknown) => return false,
            Err(SegmentSealError::OffsetMismatch) => {}
        }
    }
    loop {
        log.wait().await;
        let over = job.is_finished();
        match log.seal(over).await {
            Ok(true) => return true,
            Ok(false) => {}
            Err(SegmentSealError::Unknown) => return false,
            Err(SegmentSealError::OffsetMismatch) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Closes the log of a worker that has none here.
pub(crate) async fn close(ctx: &Arc<LogContext>, key: &WorkerKey) {
    loop {
        let at = match upload::sealed_to(ctx, key, Channel::Log).await {
            Ok(at) => at,
            Err(SegmentSealError::OffsetMismatch) => 0,
            Err(SegmentSealError::Unknown) => return,
        };
        match upload::close(ctx, key, Channel::Log, at).await {
            Ok(_) | Err(SegmentSealError::Unknown) => return,
            Err(SegmentSealError::OffsetMismatch) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

struct LogShipper {
    ctx: Arc<LogContext>,
    job: Arc<WorkerHandle>,
    spool: PathBuf,
    /// Sealed up to here.
    at: u64,
    /// Between rounds without a pause: it goes on where it was, instead of through its segment again.
    reader: Option<SpoolReader>,
    /// Sealed by an earlier round than the last: a reader that asked before it may still need the
    /// last one's bytes from the spool.
    prune_to: u64,
    /// What lies beyond waits for the end: then the quota has decided what is kept. 0: no quota.
    head: u64,
}

impl LogShipper {
    fn move_to(&mut self, at: u64) {
        self.at = at;
        self.job.set_sealed_to(at);
    }

    /// Until there is something to seal.
    async fn wait(&self) {
        let mut output = self.job.events.output.subscribe();
        let mut deadline: Option<Instant> = None;
        // One that this agent started was listened to before it began.
        let mut silent = self.at == 0 && !self.job.is_adopted() && *output.borrow_and_update() == 0;
        loop {
            output.mark_unchanged();
            if self.job.is_finished() {
                return;
            }
            // Beyond the head of a log with a quota, the end decides.
            let may_seal = self.head == 0 || self.at < self.head;
            let size = if std::mem::take(&mut silent) { 0 } else { self.spool_bytes() };
            if may_seal && size > 0 {
                let due = *deadline.get_or_insert_with(|| Instant::now() + SEAL_AFTER);
                if size >= SEGMENT_BYTES as u64 || Instant::now() >= due {
                    return;
                }
            }
            let until = deadline.unwrap_or_else(|| Instant::now() + FALLBACK_POLL_INTERVAL);
            let until = until.min(Instant::now() + FALLBACK_POLL_INTERVAL);
            // Cancel-safe: they observe counters and a clock.
            tokio::select! {
                () = self.job.ended() => return,
                () = grown(&mut output) => {}
                () = tokio::time::sleep_until(until) => {}
            }
        }
    }

    /// About how much lies in the spool beyond what is sealed, its frames included.
    fn spool_bytes(&self) -> u64 {
        let Ok(list) = std::fs::read_dir(&self.spool) else { return 0 };
        let mut segments: Vec<(u64, u64)> = list
            .flatten()
            .filter_map(|entry| {
                let name = entry.file_name();
                let start = name.to_str()?.strip_suffix(".seg")?.parse().ok()?;
                Some((start, entry.metadata().ok()?.len()))
            })
            .collect();
        segments.sort_unstable();
        // All that begins behind what is sealed, and the rest of the one that holds it.
        let beyond: u64 = segments.iter().filter(|(start, _)| *start >= self.at).map(|s| s.1).sum();
        let holding = segments.iter().rev().find(|(start, _)| *start < self.at);
        beyond + holding.map_or(0, |(start, len)| (start + len).saturating_sub(self.at) / 2)
    }

    /// Seals what is there; with `over`, all of it. True: complete and acknowledged.
    async fn seal(&mut self, over: bool) -> Result<bool, SegmentSealError> {
        // Its shim has counted: there is no record to look for.
        if over && self.at == 0 && self.status_in_order().is_some_and(|status| status.log_end == 0)
        {
            return Ok(true);
        }
        loop {
            let round = match self.read(over).await {
                Ok(round) => round,
                Err(fault) => {
                    tracing::warn!(worker = %self.job.key, reason = fault.reason, "spool");
                    tokio::time::sleep(FALLBACK_POLL_INTERVAL).await;
                    return Ok(false);
                }
            };
            let ShipBatch { part, ended } = round;
            let sealed = match part {
                Some(part) => {
                    upload::ship(&self.ctx, &self.job.key, Channel::Log, &part, ended).await
                }
                None if ended => return self.close().await,
                None => return Ok(false),
            };
            match sealed {
                Ok(to) => self.advance(to).await,
                Err(SegmentSealError::OffsetMismatch) => {
                    let at = upload::sealed_to(&self.ctx, &self.job.key, Channel::Log).await?;
                    self.move_to(at);
                    return Err(SegmentSealError::OffsetMismatch);
                }
                Err(unknown) => return Err(unknown),
            }
            if ended {
                return Ok(true);
            }
            if !over && self.head > 0 && self.at >= self.head {
                return Ok(false);
            }
        }
    }

    /// The end, with nothing behind what is sealed. A worker that ended in order with an empty log
    /// says so in its report; that spares a call.
    async fn close(&mut self) -> Result<bool, SegmentSealError> {
        if self.at == 0 && self.status_in_order().is_some() {
            return Ok(true);
        }
        upload::close(&self.ctx, &self.job.key, Channel::Log, self.at).await.map(|_| true)
    }

    /// How it ended, if that was by itself.
    fn status_in_order(&self) -> Option<runyard_runtime::ExitStatus> {
        let status = self.job.status(&self.ctx.paths).ok().flatten()?;
        (status.reason == runyard_runtime::ExitReason::Exit).then_some(status)
    }

    async fn read(&mut self, over: bool) -> Result<ShipBatch, WorkerFailure> {
        let at = self.at;
        let kept = self.reader.take().filter(|reader| reader.offset() == at);
        let reader = kept.unwrap_or_else(|| SpoolReader::open(&self.spool).read_from(at));
        let status = match self.job.status(&self.ctx.paths) {
            Ok(status) => status,
            // How long the log is stands there: to end it without would cut it.
            Err(error @ WorkerError::Io(_)) => return Err(WorkerFailure::caused(&error)),
            // A damaged one stays so: the spool itself says how long it is.
            Err(_) => None,
        };
        let log_end = status.map(|status| status.log_end);
        let (round, reader) = blocking(move || read(reader, at, over, log_end)).await?;
        // One that waits for more keeps no buffer.
        self.reader = round.part.is_some().then_some(reader);
        Ok(round)
    }

    async fn advance(&mut self, to: u64) {
        let prune_to = std::mem::replace(&mut self.prune_to, to);
        self.move_to(to);
        self.ctx
            .outbox
            .update_later(&self.job.key, |report| report.log_end = report.log_end.max(to));
        let spool = self.spool.clone();
        let pruned = blocking(move || {
            SpoolReader::open(spool).prune(prune_to).map_err(|error| WorkerFailure::caused(&error))
        });
        if let Err(fault) = pruned.await {
            tracing::warn!(worker = %self.job.key, reason = fault.reason, "spool not pruned");
        }
    }
}

struct ShipBatch {
    part: Option<LogSegment>,
    ended: bool,
}

fn read(
    mut reader: SpoolReader,
    at: u64,
    over: bool,
    log_end: Option<u64>,
) -> Result<(ShipBatch, SpoolReader), WorkerFailure> {
    let (mut draft, mut bytes) = (SegmentBuilder::new(at), 0);
    // A little at a time, which is compressed before more is read: a worker that writes much takes no more than its segment.
    while bytes < SEGMENT_BYTES && !reader.ended() {
        let room = READ_BYTES.min(SEGMENT_BYTES - bytes);
        let records = match over {
            true => reader.poll_final(room, log_end),
            false => reader.poll_new(room),
        };
        let records = records.map_err(|error| WorkerFailure::caused(&error))?;
        if records.is_empty() {
            break;
        }
        for record in records.into_iter().map(record) {
            bytes += record.data.len();
            draft.push(&record).map_err(|error| WorkerFailure::caused(&error))?;
        }
    }
    let part = draft.finish().map_err(|error| WorkerFailure::caused(&error))?;
    // Only a log whose writer is gone has an end that nothing can follow.
    Ok((ShipBatch { part, ended: over && reader.ended() }, reader))
}

/// A record of the spool as one of a segment.
pub(super) fn record(record: runyard_runtime::spool::SpoolRecord) -> SegmentRecord {
    let (data, cut_bytes) = match record.body {
        RecordBody::Data(data) => (Bytes::from(data), 0),
        RecordBody::Cut { len, .. } => (Bytes::new(), len),
        RecordBody::End => (Bytes::new(), 0),
    };
    SegmentRecord {
        offset: record.offset,
        at_ms: record.at_ms,
        stderr: record.stream == OutputStream::Stderr,
        data,
        cut_bytes,
    }
}

/// Until the counter moves.
pub(super) async fn changed(counter: &mut watch::Receiver<u64>) {
    if counter.changed().await.is_err() {
        // Its sender lives as long as the job that we hold.
        std::future::pending::<()>().await;
    }
}

/// Until it has grown, and a while longer: most workers that write little end meanwhile, and a spool that grows all
/// the time is not looked at all the time.
async fn grown(counter: &mut watch::Receiver<u64>) {
    changed(counter).await;
    tokio::time::sleep(POLL_INTERVAL).await;
}
