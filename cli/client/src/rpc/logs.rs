//! A log stream that resumes by offset after a lost connection, without repeating or missing a
//! byte.

use std::collections::BTreeMap;

use runyard_errors::Result;
use runyard_proto::v1;
use tonic::Streaming;

use super::Client;
use super::retry::{is_retryable, retry_pause};

/// Number of consecutive failures, with no record in between, after which the reader gives up.
const FAILURES_MAX: u32 = 40;

/// Reads log records in order, reconnecting after transient errors.
#[derive(Debug)]
pub struct LogStream {
    client: Client,
    request: v1::LogsRequest,
    stream: Option<Streaming<v1::LogRecord>>,
    /// For each worker, the end offset of the data returned so far.
    end_offsets: BTreeMap<String, u64>,
    /// Failures since the last record.
    failures: u32,
}

impl Client {
    /// Creates a log stream. The request's project is set to the client's.
    pub fn logs(&self, request: v1::LogsRequest) -> LogStream {
        LogStream {
            client: self.clone(),
            request: v1::LogsRequest { project: self.project.clone(), ..request },
            stream: None,
            end_offsets: BTreeMap::new(),
            failures: 0,
        }
    }
}

impl LogStream {
    /// Returns the next record, or `None` at the end.
    ///
    /// # Cancel safety
    /// A received record is returned before the next await, so dropping the future loses none.
    pub async fn next(&mut self) -> Result<Option<v1::LogRecord>> {
        loop {
            let received = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => match self.open().await {
                    Ok(()) => continue,
                    Err(status) => Err(status),
                },
            };

            match received {
                Ok(None) => return Ok(None),
                Ok(Some(record)) => {
                    self.failures = 0;
                    if let Some(record) = unseen_part(&mut self.end_offsets, record) {
                        return Ok(Some(record));
                    }
                }
                Err(status) if is_retryable(&status) && self.failures < FAILURES_MAX => {
                    tracing::info!(%status, "log stream interrupted; resuming");
                    self.stream = None;
                    let pause = retry_pause(self.failures, Some(&status));
                    self.failures += 1;
                    pause.await;
                }
                Err(status) => return Err(status.into()),
            }
        }
    }

    async fn open(&mut self) -> Result<(), tonic::Status> {
        let mut request = self.request.clone();
        if !self.end_offsets.is_empty() {
            // `tail_lines` applies only to the first request. After a reconnect, data already
            // returned is skipped by offset.
            request.tail_lines = 0;
            // `worker` selects one rank, so that a single offset applies.
            if let (Some(_), Some(offset)) = (request.worker, self.end_offsets.values().max()) {
                request.from_offset = *offset;
            }
        }

        self.stream =
            Some(self.client.stale_if_leaderless().runs().logs(request).await?.into_inner());
        Ok(())
    }
}

/// Returns the part of `record` that has not been returned yet, and updates `end_offsets`.
fn unseen_part(
    end_offsets: &mut BTreeMap<String, u64>,
    mut record: v1::LogRecord,
) -> Option<v1::LogRecord> {
    // `cut_bytes` were dropped from the log, but offsets still count them.
    let end = record.offset + record.data.len() as u64 + record.cut_bytes;
    let is_log_complete = record.end;
    match end_offsets.get(&record.worker) {
        Some(&returned_until) if end <= returned_until && !is_log_complete => return None,
        Some(&returned_until) if record.offset < returned_until => {
            let skip = usize::try_from(returned_until - record.offset).unwrap_or(usize::MAX);
            record.data = record.data.slice(skip.min(record.data.len())..);
            record.offset = returned_until.min(end);
            record.cut_bytes = end - record.offset - record.data.len() as u64;
        }
        _ => {}
    }

    let returned_until = end_offsets.entry(record.worker.clone()).or_default();
    *returned_until = (*returned_until).max(end);
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(offset: u64, data: &str) -> v1::LogRecord {
        v1::LogRecord {
            worker: "w".into(),
            offset,
            data: bytes::Bytes::copy_from_slice(data.as_bytes()),
            ..Default::default()
        }
    }

    #[test]
    fn resumed_log_stream_has_no_duplicate_or_missing_bytes() {
        let mut end_offsets = BTreeMap::new();
        let mut text = Vec::new();
        // The second stream restarts from the beginning, with different record boundaries.
        for r in [
            record(0, "abc"),
            record(3, "def"),
            record(0, "ab"),
            record(2, "cdefg"),
            record(7, "h"),
        ] {
            text.extend(unseen_part(&mut end_offsets, r).into_iter().flat_map(|r| r.data));
        }
        assert_eq!(text, b"abcdefgh");
    }

    #[test]
    fn log_gap_is_delivered_once_and_end_marker_always() {
        let mut end_offsets = BTreeMap::new();
        let cut =
            v1::LogRecord { worker: "w".into(), offset: 3, cut_bytes: 10, ..Default::default() };
        unseen_part(&mut end_offsets, record(0, "abc")).expect("new");
        assert_eq!(unseen_part(&mut end_offsets, cut.clone()).expect("new").cut_bytes, 10);
        assert_eq!(unseen_part(&mut end_offsets, cut), None);
        assert_eq!(unseen_part(&mut end_offsets, record(13, "x")).expect("new").data, "x");
        let end = v1::LogRecord { worker: "w".into(), offset: 14, end: true, ..Default::default() };
        assert!(unseen_part(&mut end_offsets, end).is_some());
    }
}
