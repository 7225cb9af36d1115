//! Uploads a log segment to the store and has the coordinator seal it: record it as the next part
//! of the worker's log or metric series.

use std::time::Duration;

use bytes::Bytes;
use runyard_blobs::client::TransferError;
use runyard_blobs::segment::{SegmentError, SegmentRecord, SegmentWriter};
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{Channel, SealRequest};
use runyard_transport::retry::{self, Backoff, RetryDecision, classify};
use runyard_types::WorkerKey;
use tonic::{Code, Status};

use super::LogContext;

/// Approximate amount of output per segment.
pub(super) const SEGMENT_BYTES: usize = 8 << 20;
/// Timeout for one seal RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// Retry policy with effectively no time limit: a log waits for the cluster indefinitely.
const RETRY_BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(10),
    budget: Duration::from_secs(u32::MAX as u64),
};

/// The reason why a segment was not sealed.
#[derive(Debug)]
pub(super) enum SegmentSealError {
    /// The segment does not start at the sealed offset. The caller should query that offset.
    OffsetMismatch,
    /// The cluster no longer knows the worker.
    UnknownWorker,
}

/// A log segment that is ready to be sealed.
#[derive(Debug)]
pub(super) struct LogSegment {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) lines: u64,
    /// Bytes in this range that were dropped before shipping.
    pub(super) cut_bytes: u64,
    pub(super) bytes: Bytes,
}

/// Builds a segment record by record, so that the caller need not hold all records in memory.
#[derive(Debug)]
pub(super) struct SegmentBuilder {
    from: u64,
    /// Created lazily: a compressor is expensive to create, and most short workers print nothing.
    writer: Option<SegmentWriter>,
    cut_bytes: u64,
}

impl SegmentBuilder {
    /// Creates a builder for a segment that starts at log offset `from`.
    pub(super) fn new(from: u64) -> Self {
        Self { from, writer: None, cut_bytes: 0 }
    }

    pub(super) fn push(&mut self, record: &SegmentRecord) -> Result<(), SegmentError> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => self.writer.insert(SegmentWriter::new(self.from)?),
        };
        writer.push(record)?;
        self.cut_bytes += record.dropped_bytes;
        Ok(())
    }

    /// Finishes the segment. Returns `None` if it is empty.
    pub(super) fn finish(self) -> Result<Option<LogSegment>, SegmentError> {
        let Self { from, writer, cut_bytes } = self;
        let Some(writer) = writer.filter(|writer| writer.end() > from) else {
            return Ok(None);
        };
        let (to, lines) = (writer.end(), writer.lines());
        Ok(Some(LogSegment { from, to, lines, cut_bytes, bytes: writer.finish()? }))
    }
}

/// Uploads a segment and has it sealed, retrying for as long as the cluster is unavailable. Returns
/// the sealed offset.
pub(super) async fn upload_and_seal_segment(
    ctx: &LogContext,
    key: &WorkerKey,
    channel: Channel,
    segment: &LogSegment,
    is_last: bool,
) -> Result<u64, SegmentSealError> {
    /// Maximum number of times that one segment is uploaded.
    const UPLOADS_MAX: u32 = 5;
    for _ in 1..UPLOADS_MAX {
        match upload_and_seal_once(ctx, key, channel, segment, is_last).await {
            // The offset was right, so the segment may have been garbage-collected before the seal.
            Err(SegmentSealError::OffsetMismatch)
                if fetch_sealed_offset(ctx, key, channel).await? == segment.from => {}
            sealed => return sealed,
        }
    }
    upload_and_seal_once(ctx, key, channel, segment, is_last).await
}

async fn upload_and_seal_once(
    ctx: &LogContext,
    key: &WorkerKey,
    channel: Channel,
    segment: &LogSegment,
    is_last: bool,
) -> Result<u64, SegmentSealError> {
    let remote = ctx.client.remote_store(&key.attempt.task.project);
    let mut failures = 0;
    let digest = loop {
        let (remote, bytes) = (remote.clone(), segment.bytes.clone());
        let put = move || async move { remote.put_blob(bytes).await };
        match ctx.client.transfers.run_log_transfer(&ctx.stop, put).await {
            Ok(Ok(digest)) => break digest,
            Ok(Err(error)) => back_off(key, &mut failures, &to_status(&error)).await,
            Err(error) => {
                let cancelled =
                    Status::cancelled(format!("failed to upload the log segment: {error}"));
                back_off(key, &mut failures, &cancelled).await;
            }
        }
    };

    let request = SealRequest {
        project: key.attempt.task.project.to_string(),
        worker: key.to_string(),
        channel: channel as i32,
        from: segment.from,
        to: segment.to,
        segment: Bytes::copy_from_slice(digest.as_bytes()),
        last: is_last,
        lines: segment.lines,
        cut_bytes: segment.cut_bytes,
    };
    seal(ctx, key, request).await
}

/// Marks the log as ending at offset `offset`.
pub(super) async fn close(
    ctx: &LogContext,
    key: &WorkerKey,
    channel: Channel,
    offset: u64,
) -> Result<u64, SegmentSealError> {
    let request =
        SealRequest { from: offset, to: offset, last: true, ..empty_request(key, channel) };
    seal(ctx, key, request).await
}

/// Returns the offset up to which the worker's log or metrics are sealed.
pub(super) async fn fetch_sealed_offset(
    ctx: &LogContext,
    key: &WorkerKey,
    channel: Channel,
) -> Result<u64, SegmentSealError> {
    // An empty seal at offset 0 changes nothing, and its response carries the sealed offset.
    seal(ctx, key, empty_request(key, channel)).await
}

fn empty_request(key: &WorkerKey, channel: Channel) -> SealRequest {
    SealRequest {
        project: key.attempt.task.project.to_string(),
        worker: key.to_string(),
        channel: channel as i32,
        ..SealRequest::default()
    }
}

async fn seal(
    ctx: &LogContext,
    key: &WorkerKey,
    request: SealRequest,
) -> Result<u64, SegmentSealError> {
    let mut failures = 0;
    loop {
        let client = AgentClient::new(ctx.client.channels.unary());
        let response = retry::retry(RETRY_BACKOFF, || {
            let (mut client, request) = (client.clone(), request.clone());
            async move { client.seal(retry::request_with_timeout(request, RPC_TIMEOUT)).await }
        });
        let status = match response.await {
            Ok(response) => return Ok(response.into_inner().sealed_to),
            Err(status) => status,
        };

        match status.code() {
            Code::NotFound => return Err(SegmentSealError::UnknownWorker),
            Code::FailedPrecondition | Code::AlreadyExists => {
                tracing::debug!(worker = %key, %status, "log segment rejected: offset mismatch");
                return Err(SegmentSealError::OffsetMismatch);
            }
            _ => back_off(key, &mut failures, &status).await,
        }
    }
}

/// Backs off before a retry. No error abandons a log, since any cause may be fixed later.
async fn back_off(key: &WorkerKey, failures: &mut u32, status: &Status) {
    let delay = RETRY_BACKOFF.delay(*failures, rand::random());
    if matches!(classify(status), RetryDecision::Final) || *failures > 5 {
        tracing::warn!(worker = %key, %status, "failed to upload or seal log segment; retrying");
    }
    *failures += 1;
    tokio::time::sleep(delay).await;
}

fn to_status(error: &TransferError) -> Status {
    match error {
        TransferError::Remote { source, .. } => source.clone(),
        other => Status::unknown(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_segment_reports_dropped_bytes() {
        let record = |offset, cut_bytes| {
            let data = Bytes::from_static(b"line\n");
            SegmentRecord { offset, at_ms: 1, stderr: false, data, dropped_bytes: cut_bytes }
        };
        let mut builder = SegmentBuilder::new(0);
        builder.push(&record(0, 7)).expect("a record");
        builder.push(&record(12, 0)).expect("the next");
        let segment = builder.finish().expect("a segment").expect("there is something in it");
        assert_eq!((segment.to, segment.cut_bytes), (17, 7));
    }
}
