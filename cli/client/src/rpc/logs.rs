//! A log stream that resumes by offset after a lost connection, without repeating or missing a
//! byte.

use std::collections::BTreeMap;

use runyard_errors::Result;
use runyard_proto::v1;
use tonic::Streaming;

use super::Client;
use super::retry::{RetryBackoff, is_retryable};

/// Number of consecutive failures, with no record in between, after which the reader gives up.
const FAILURES_MAX: u32 = 40;

/// Reads log records in order, reconnecting after transient errors.
#[derive(Debug)]
pub struct LogStream {
    client: Client,
    request: v1::LogsRequest,
    stream: Option<Streaming<v1::LogRecord>>,
    /// For each worker, the end offset of the data returned so far.
    seen: BTreeMap<String, u64>,
    backoff: RetryBackoff,
    failures: u32,
}

impl Client {
    /// Creates a log stream. The request's project is set to the client's.
    pub fn logs(&self, request: v1::LogsRequest) -> LogStream {
        LogStream {
            client: self.clone(),
            request: v1::LogsRequest { project: self.project.clone(), ..request },
            stream: None,
            seen: BTreeMap::new(),
            backoff: RetryBackoff::default(),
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
            let answer = match &mut self.stream {
                Some(stream) => stream.message().await,
                None => match self.open().await {
                    Ok(()) => continue,
                    Err(status) => Err(status),
                },
            };
            match answer {
                Ok(None) => return Ok(None),
                Ok(Some(record)) => {
                    self.failures = 0;
                    self.backoff.reset();
                    if let Some(record) = unseen(&mut self.seen, record) {
                        return Ok(Some(record));
                    }
                }
                Err(status) if is_retryable(&status) && self.failures < FAILURES_MAX => {
                    tracing::info!(%status, "log stream interrupted; resuming");
                    self.stream = None;
                    self.failures += 1;
                    self.backoff.sleep(Some(&status)).await;
                }
                Err(status) => return Err(status.into()),
            }
        }
    }

    async fn open(&mut self) -> Result<(), tonic::Status> {
        let mut request = self.request.clone();
        if !self.seen.is_empty() {
            // `tail_lines` applies only to the first request. After a reconnect, data already
            // returned is skipped by offset.
            request.tail_lines = 0;
            if let (Some(_), Some(offset)) = (request.worker, self.seen.values().max()) {
                request.from_offset = *offset;
            }
        }
        self.stream = Some(self.client.reader().runs().logs(request).await?.into_inner());
        Ok(())
    }
}

/// Returns the part of `record` that has not been returned yet, and updates `seen`.
fn unseen(seen: &mut BTreeMap<String, u64>, mut record: v1::LogRecord) -> Option<v1::LogRecord> {
    let end = record.offset + record.data.len() as u64 + record.cut_bytes;
    match seen.get(&record.worker) {
        Some(&reached) if end <= reached && !record.end => return None,
        Some(&reached) if record.offset < reached => {
            let skip = usize::try_from(reached - record.offset).unwrap_or(usize::MAX);
            record.data = record.data.slice(skip.min(record.data.len())..);
            record.offset = reached.min(end);
            record.cut_bytes = end - record.offset - record.data.len() as u64;
        }
        _ => {}
    }
    let reached = seen.entry(record.worker.clone()).or_default();
    *reached = (*reached).max(end);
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
        let mut seen = BTreeMap::new();
        let mut text = Vec::new();
        // The second stream restarts from the beginning, with different record boundaries.
        for r in [
            record(0, "abc"),
            record(3, "def"),
            record(0, "ab"),
            record(2, "cdefg"),
            record(7, "h"),
        ] {
            text.extend(unseen(&mut seen, r).into_iter().flat_map(|r| r.data));
        }
        assert_eq!(text, b"abcdefgh");
    }

    #[test]
    fn log_gap_is_delivered_once_and_end_marker_always() {
        let mut seen = BTreeMap::new();
        let cut =
            v1::LogRecord { worker: "w".into(), offset: 3, cut_bytes: 10, ..Default::default() };
        unseen(&mut seen, record(0, "abc")).expect("new");
        assert_eq!(unseen(&mut seen, cut.clone()).expect("new").cut_bytes, 10);
        assert_eq!(unseen(&mut seen, cut), None);
        assert_eq!(unseen(&mut seen, record(13, "x")).expect("new").data, "x");
        let end = v1::LogRecord { worker: "w".into(), offset: 14, end: true, ..Default::default() };
        assert!(unseen(&mut seen, end).is_some());
    }
}
