//! Caches the unsealed ends of the logs that are being viewed, so that each request fetches only new
//! output from the agent. The rest of a log is sealed: finalized as segments in the blob store. A tail
//! is held as segments too, compressed and indexed in the same way.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use runyard_blobs::segment::{Segment, SegmentRecord, SegmentWriter};
use runyard_proto::v1::LogRecord;
use runyard_requests::grpc_status::task_failed;
use runyard_state::entity::Worker;
use runyard_transport::task::blocking;
use runyard_types::WorkerKey;
use tokio::sync::mpsc;
use tonic::Status;

use super::index::corrupt_segment;
use crate::context::WebHost;

/// Maximum number of cached tails. The least recently used is evicted.
const TAILS_MAX: usize = 32;
/// Maximum size of a tail before compression. Agents seal every 8 MiB.
const TAIL_BYTES_MAX: usize = 12 << 20;
/// What a segment costs beyond its data, which bounds their number if sealing is stuck.
const SEGMENT_OVERHEAD_BYTES: usize = 1 << 10;
/// How long a request waits for the agent.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Requests within this time share one fetch.
const FRESH_FOR: Duration = Duration::from_millis(200);

/// The cached tails, least recently used first.
#[derive(Debug, Default)]
pub(crate) struct LiveTails(Mutex<VecDeque<(WorkerKey, SharedTail)>>);

/// Locked during a fetch.
type SharedTail = Arc<tokio::sync::Mutex<LiveTail>>;

/// The output of one worker from the offset `sealed_to`.
#[derive(Debug, Default)]
struct LiveTail {
    sealed_to: u64,
    segments: Vec<Segment>,
    bytes: usize,
    fetched_at: Option<Instant>,
    /// Why the tail may lack the newest output; empty if it does not.
    note: String,
}

impl LiveTails {
    /// Returns the output that follows the sealed part of `worker`'s log, and why that may be
    /// incomplete.
    pub(super) async fn read(
        &self,
        host: &dyn WebHost,
        key: &WorkerKey,
        worker: &Worker,
    ) -> Result<(Vec<Segment>, String), Status> {
        let tail = self.entry(key);
        let mut tail = tail.lock().await;
        if tail.sealed_to != worker.log.sealed_to {
            *tail = LiveTail { sealed_to: worker.log.sealed_to, ..LiveTail::default() };
        }

        if tail.fetched_at.is_none_or(|at| at.elapsed() >= FRESH_FOR) {
            let is_current = tail.fetch(host, key).await?;
            tail.note = if !host.is_connected(&worker.node) {
                format!("node {} is not connected; newer output may be missing", worker.node)
            } else if is_current {
                String::new()
            } else {
                format!("newer output is still arriving from node {}", worker.node)
            };
            tail.fetched_at = Some(Instant::now());
        }
        Ok((tail.segments.clone(), tail.note.clone()))
    }

    fn entry(&self, key: &WorkerKey) -> SharedTail {
        let mut tails = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cached = tails
            .iter()
            .position(|(cached_key, _)| cached_key == key)
            .and_then(|index| tails.remove(index));
        let tail = cached.map_or_else(SharedTail::default, |(_, tail)| tail);

        if tails.len() >= TAILS_MAX {
            tails.pop_front();
        }
        tails.push_back((key.clone(), Arc::clone(&tail)));
        tail
    }
}

impl LiveTail {
    /// Appends the worker's new output. Returns `false` if a limit on time or size stopped it.
    async fn fetch(&mut self, host: &dyn WebHost, key: &WorkerKey) -> Result<bool, Status> {
        let from = self.segments.last().map_or(self.sealed_to, Segment::end);
        let mut records = Vec::new();
        let mut bytes = self.bytes + SEGMENT_OVERHEAD_BYTES;

        let (sender, mut receiver) = mpsc::channel(16);
        let produce = async move { host.read_log(key.clone(), from, &sender).await };
        let consume = async {
            while bytes < TAIL_BYTES_MAX
                && let Some(record) = receiver.recv().await
            {
                let record: LogRecord = record?;
                bytes += record.data.len();
                records.push(record);
            }
            receiver.close();
            Ok::<_, Status>(())
        };
        let transfer = async { tokio::try_join!(produce, consume) };
        let completion = tokio::time::timeout(FETCH_TIMEOUT, transfer).await.ok().transpose()?;

        // Compressing megabytes on a thread of the runtime would delay Raft's heartbeats.
        let segment = blocking(move || build_segment(from, records)).await;
        if let Some(segment) = segment.map_err(task_failed("read the log"))?? {
            self.segments.push(segment);
            self.bytes = bytes;
        }
        Ok(completion.is_some() && bytes < TAIL_BYTES_MAX)
    }
}

/// Returns the output of `records` after the offset `from`, if there is any.
fn build_segment(from: u64, records: Vec<LogRecord>) -> Result<Option<Segment>, Status> {
    let mut writer = SegmentWriter::new(from).map_err(corrupt_segment)?;
    for record in records {
        append(&mut writer, record)?;
    }

    if writer.end() == from {
        return Ok(None);
    }
    Segment::open(writer.finish().map_err(corrupt_segment)?).map(Some).map_err(corrupt_segment)
}

/// Appends the part of `record` that `writer` lacks. A gap before it counts as dropped output.
fn append(writer: &mut SegmentWriter, record: LogRecord) -> Result<(), Status> {
    let LogRecord { offset, at_ms, stderr, data, cut_bytes, .. } = record;
    let data_end = offset.saturating_add(data.len() as u64);
    let mut push = |data: Bytes, end: u64| {
        let offset = writer.end();
        let cut_bytes = end.saturating_sub(offset + data.len() as u64);
        let record = SegmentRecord { offset, at_ms, stderr, data, dropped_bytes: cut_bytes };
        writer.push(&record).map(|()| writer.end()).map_err(corrupt_segment)
    };

    let end_after_gap = push(Bytes::new(), offset)?;
    let overlap = (end_after_gap - offset).min(data.len() as u64);
    push(data.slice(overlap as usize..), data_end.saturating_add(cut_bytes)).map(drop)
}
