//! Streams the live tail of a log while a client reads it.
//!
//! A *ticket* tells the coordinator which request a stream answers. The *spool* holds a worker's
//! output on its node. *Sealed* output is in the blob store, and a *cut* marks dropped output.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use runyard_blobs::segment::SegmentRecord;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CurvesViewed, TailChunk, TailRequest};
use runyard_proto::v1::LogPart;
use runyard_runtime::spool::{CutReason, RecordBody, SpoolReader};
use runyard_runtime::{WorkerDir, WorkerDirState};
use runyard_transport::retry::{Backoff, retry};
use runyard_transport::task::blocking;
use runyard_types::{ProjectName, WorkerKey};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::follow::{READ_BYTES, to_segment_record, wait_for_change};
use crate::agent_log::AgentLogBuffer;
use crate::client::CoordinatorClient;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;
use crate::worker::{WorkerHandle, WorkerRegistry};

/// Interval between polls without a notification, since the spool may have no inotify watch.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Capacity of the outgoing queue. A slow reader applies backpressure to this task, not to the
/// stage.
const PARTS_WAITING_MAX: usize = 16;
/// Retry policy for the tail RPC. The coordinator would be slow to request a tail again if the RPC
/// were lost.
const RETRY_BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(1),
    budget: Duration::from_secs(30),
};

/// The sources of live logs, and the connection to send them on.
#[derive(Debug)]
pub(crate) struct TailContext {
    pub(crate) paths: AgentPaths,
    pub(crate) registry: Arc<WorkerRegistry>,
    pub(crate) agent_log: AgentLogBuffer,
    pub(crate) client: Arc<CoordinatorClient>,
}

/// Serves one tail request until it ends.
pub(crate) async fn tail(ctx: &Arc<TailContext>, request: TailRequest) {
    let call = || async {
        let (sender, receiver) = mpsc::channel(PARTS_WAITING_MAX);
        let mut client = AgentClient::new(ctx.client.channels.log_tails());
        // Run both to completion. The RPC ends once the feed has ended and all parts have arrived.
        // If the reader ends the RPC, it accepts no more parts, which ends the feed.
        let (response, ()) =
            tokio::join!(client.tail(ReceiverStream::new(receiver)), feed(ctx, &request, sender));
        response
    };

    // Retrying is safe: a ticket is valid for only one RPC.
    if let Err(status) = retry(RETRY_BACKOFF, call).await {
        tracing::debug!(ticket = request.ticket, %status, "log tail ended with an error");
    }
}

async fn feed(ctx: &Arc<TailContext>, request: &TailRequest, sender: mpsc::Sender<TailChunk>) {
    let chunk = |part| TailChunk { ticket: request.ticket.clone(), part };
    // The first chunk identifies the ticket, even if there is nothing to send.
    if sender.send(chunk(None)).await.is_err() {
        return;
    }
    // `system` asks for the agent's own log.
    if request.system {
        return stream_agent_log(&ctx.agent_log, request, sender).await;
    }

    let Some(handle) = find_worker(ctx, &request.project, &request.worker) else { return };
    let mut tail = LogTailer { offset: request.from, handle, reader: None };
    let mut output = tail.handle.events.output.subscribe();
    let mut state = tail.handle.events.state.subscribe();

    loop {
        output.mark_unchanged();
        state.mark_unchanged();
        let Ok(batch) = tail.read(&ctx.paths).await else { return };
        for record in batch.records {
            if sender.send(chunk(Some(to_log_part(record)))).await.is_err() {
                return;
            }
        }

        match batch.next {
            TailAction::More => {}
            TailAction::End => return,
            TailAction::Wait if !request.follow => return,
            // Cancel-safe: the branches only observe counters and a timer.
            TailAction::Wait => tokio::select! {
                () = wait_for_change(&mut output) => {}
                () = wait_for_change(&mut state) => {}
                () = tokio::time::sleep(FALLBACK_POLL_INTERVAL) => {}
                () = sender.closed() => return,
            },
        }
    }
}

/// Streams the agent's own log.
async fn stream_agent_log(
    log: &AgentLogBuffer,
    request: &TailRequest,
    sender: mpsc::Sender<TailChunk>,
) {
    let mut written = log.subscribe();
    let mut offset = request.from;
    loop {
        written.mark_unchanged();
        for part in log.events_from(offset) {
            offset = part.offset + part.data.len() as u64;
            let chunk = TailChunk { ticket: request.ticket.clone(), part: Some(part) };
            if sender.send(chunk).await.is_err() {
                return;
            }
        }

        if !request.follow {
            return;
        }
        tokio::select! {
            // Cancel-safe: the branches only observe a counter and channel closure.
            changed = written.changed() => if changed.is_err() { return },
            () = sender.closed() => return,
        }
    }
}

/// Has the workers' waiting metrics sealed early. Curves have no live tail.
pub(crate) fn mark_curves_viewed(ctx: &TailContext, viewed: &CurvesViewed) {
    for handle in viewed.workers.iter().filter_map(|it| find_worker(ctx, &viewed.project, it)) {
        handle.is_curve_viewed.store(true, Ordering::Relaxed);
    }
}

fn find_worker(ctx: &TailContext, project: &str, worker: &str) -> Option<Arc<WorkerHandle>> {
    let project = ProjectName::new(project).ok()?;
    ctx.registry.get(&WorkerKey::parse(&project, worker).ok()?)
}

fn to_log_part(record: SegmentRecord) -> LogPart {
    LogPart {
        offset: record.offset,
        at_ms: record.at_ms,
        stderr: record.stderr,
        data: record.data,
        cut_bytes: record.dropped_bytes,
    }
}

struct LogTailer {
    handle: Arc<WorkerHandle>,
    offset: u64,
    /// Positioned at `offset`, so that reading resumes without rescanning the spool segment.
    reader: Option<SpoolReader>,
}

struct TailBatch {
    records: Vec<SegmentRecord>,
    next: TailAction,
}

enum TailAction {
    /// More data may be available immediately.
    More,
    /// No data is available yet.
    Wait,
    /// The log has ended, or the requested data is only in the store.
    End,
}

impl LogTailer {
    async fn read(&mut self, paths: &AgentPaths) -> Result<TailBatch, WorkerFailure> {
        let shim = self
            .handle
            .open_shim_dir(paths)
            .map_err(|error| WorkerFailure::system_error_from(&error))?;
        let Some(shim_dir) = shim else {
            return Ok(TailBatch { records: Vec::new(), next: TailAction::End });
        };

        let open_spool = || SpoolReader::open(shim_dir.path().join("spool")).read_from(self.offset);
        let reader = self.reader.take().unwrap_or_else(open_spool);
        let batch = blocking(move || read(&shim_dir, reader)).await??;

        // Sealed data may have been pruned from the spool. The client then reads it from the store
        // and requests a new tail for the rest.
        let sealed_to = self.handle.log_sealed_to();
        if batch.lost_at.is_some_and(|lost_at| lost_at < sealed_to) {
            return Ok(TailBatch { records: Vec::new(), next: TailAction::End });
        }

        self.offset = batch.reader.offset();
        self.reader = Some(batch.reader);
        Ok(TailBatch { records: batch.records, next: batch.next })
    }
}

struct TailRead {
    records: Vec<SegmentRecord>,
    reader: SpoolReader,
    /// The offset of the first output that is missing from the spool.
    lost_at: Option<u64>,
    next: TailAction,
}

fn read(shim_dir: &WorkerDir, mut reader: SpoolReader) -> Result<TailRead, WorkerFailure> {
    let mut records =
        reader.poll_new(READ_BYTES).map_err(|error| WorkerFailure::system_error_from(&error))?;
    if records.is_empty() && !reader.ended() {
        // Check whether the worker has ended only now, since that costs more than reading the
        // spool.
        let state = shim_dir.state().map_err(|error| WorkerFailure::system_error_from(&error))?;
        if matches!(state, WorkerDirState::Released | WorkerDirState::Lost { .. }) {
            let end = shim_dir.status().ok().flatten().map(|status| status.log_end_offset);
            let final_records = reader.poll_final(READ_BYTES, end);
            records = final_records.map_err(|error| WorkerFailure::system_error_from(&error))?;
        }
    }

    let is_lost =
        |body: &RecordBody| matches!(body, RecordBody::Cut { reason: CutReason::Lost, .. });
    let lost_at = records.iter().find(|record| is_lost(&record.body)).map(|record| record.offset);
    let next = match (reader.ended(), records.is_empty()) {
        (true, _) => TailAction::End,
        (false, true) => TailAction::Wait,
        (false, false) => TailAction::More,
    };
    let records = merge_adjacent(records.into_iter().map(to_segment_record));
    Ok(TailRead { records, reader, lost_at, next })
}

/// Merges adjacent records of the same stream and millisecond. Readers see no difference, and a
/// stage that writes line by line does not cost one message per line.
fn merge_adjacent(records: impl Iterator<Item = SegmentRecord>) -> Vec<SegmentRecord> {
    let mut merged: Vec<SegmentRecord> = Vec::new();
    let mut pending: Vec<Bytes> = Vec::new();
    let mut pending_bytes = 0;
    let flush_pending = |merged: &mut Vec<SegmentRecord>, pending: &mut Vec<Bytes>| {
        if let Some(last) = merged.last_mut()
            && pending.len() > 1
        {
            last.data = pending.concat().into();
        }
        pending.clear();
    };

    for record in records.filter(|record| record.end() > record.offset) {
        let extends_last = merged.last().is_some_and(|last| {
            let has_no_cut = last.dropped_bytes == 0 && record.dropped_bytes == 0;
            let is_same_source = (last.at_ms, last.stderr) == (record.at_ms, record.stderr);
            let end = last.offset + pending_bytes as u64;
            has_no_cut
                && is_same_source
                && end == record.offset
                && pending_bytes + record.data.len() <= READ_BYTES
        });

        pending_bytes = record.data.len() + if extends_last { pending_bytes } else { 0 };
        if !extends_last {
            flush_pending(&mut merged, &mut pending);
            pending.push(record.data.clone());
            merged.push(record);
        } else {
            pending.push(record.data);
        }
    }

    flush_pending(&mut merged, &mut pending);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn data(offset: u64, at_ms: u64, stderr: bool, text: &'static str) -> SegmentRecord {
        let data = Bytes::from_static(text.as_bytes());
        SegmentRecord { offset, at_ms, stderr, data, dropped_bytes: 0 }
    }

    #[test]
    fn only_log_records_of_same_millisecond_and_stream_are_merged() {
        let cut = SegmentRecord { dropped_bytes: 5, ..data(13, 8, false, "") };
        let records = [
            data(0, 7, false, "ab"),
            data(2, 7, false, "cd"),
            data(4, 7, false, "e"),
            data(5, 7, true, "x"),
            data(6, 8, true, "y"),
            data(7, 8, true, "zz"),
            data(9, 8, false, ""),
            data(9, 8, false, "out"),
            cut.clone(),
            data(18, 8, false, "after"),
        ];
        let expected = [
            data(0, 7, false, "abcde"),
            data(5, 7, true, "x"),
            data(6, 8, true, "yzz"),
            data(9, 8, false, "out"),
            cut,
            data(18, 8, false, "after"),
        ];
        assert_eq!(merge_adjacent(records.into_iter()), expected);
    }

    #[test]
    fn merged_log_record_does_not_exceed_read_size() {
        let half = Bytes::from(vec![b'x'; READ_BYTES / 2]);
        let piece = |n: u64| SegmentRecord {
            offset: n * half.len() as u64,
            at_ms: 1,
            stderr: false,
            data: half.clone(),
            dropped_bytes: 0,
        };
        let merge_adjacent = merge_adjacent((0..5).map(piece));
        let sizes: Vec<usize> =
            merge_adjacent.iter().map(|merged_record| merged_record.data.len()).collect();
        assert_eq!(sizes, [READ_BYTES, READ_BYTES, READ_BYTES / 2]);
        assert_eq!(merge_adjacent[1].offset, READ_BYTES as u64);
    }
}
