//! Assembles a captured stream as it passes, within a limit for all of a gateway's streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::{HeaderMap, header};
use runyard_capture::record::SkipReason;

use super::raw_request::RawBody;
use crate::headers;
use crate::watch::BodyReader;

/// Memory limit for all streams. They are long-lived, so thousands can be open at once.
const TOTAL_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct StreamedAnswer {
    /// `None` once the answer has been discarded.
    reader: Option<Box<BodyReader>>,
    /// This answer's part of `total_bytes`.
    bytes: usize,
    total_bytes: Arc<AtomicUsize>,
}

impl StreamedAnswer {
    /// Returns `None` unless the response has server-sent events.
    pub(super) fn new(headers: &HeaderMap, total_bytes: &Arc<AtomicUsize>) -> Option<Self> {
        headers::text(headers, header::CONTENT_TYPE)
            .filter(|it| it.contains("text/event-stream"))?;
        let reader = Some(BodyReader::assembling(headers)?);
        Some(Self { reader, bytes: 0, total_bytes: Arc::clone(total_bytes) })
    }

    pub(super) fn read(&mut self, data: &[u8]) {
        let Some(reader) = &mut self.reader else { return };
        reader.read(data);

        let growth = reader.memory_bytes().saturating_sub(self.bytes);
        self.bytes += growth;
        if self.total_bytes.fetch_add(growth, Ordering::Relaxed) + growth > TOTAL_BYTES_MAX {
            self.release();
        }
    }

    /// Returns the body that the request would have got without streaming.
    pub(super) fn finish(mut self) -> RawBody {
        let answer = self.reader.as_mut().map_or(Err(SkipReason::Oversized), |reader| {
            reader.finish(/* observation */ None);
            reader.take_answer()
        });
        let is_oversized = answer == Err(SkipReason::Oversized);
        // An empty body counts as not JSON.
        RawBody { bytes: answer.unwrap_or_default().into_bytes(), coding: Vec::new(), is_oversized }
    }

    fn release(&mut self) {
        self.reader = None;
        self.total_bytes.fetch_sub(std::mem::take(&mut self.bytes), Ordering::Relaxed);
    }
}

impl Drop for StreamedAnswer {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn stream_beyond_the_shared_limit_loses_its_answer_and_frees_its_share() {
        let content_type = HeaderValue::from_static("text/event-stream");
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, content_type)]);
        for (others_bytes, is_oversized) in [(0, false), (TOTAL_BYTES_MAX, true)] {
            let total_bytes = Arc::new(AtomicUsize::new(others_bytes));
            let mut answer = StreamedAnswer::new(&headers, &total_bytes).expect("a stream");
            let event = "data: {\"choices\": [{\"text\": \"é\"}]}\r\n\r\n";
            event.as_bytes().chunks(1).for_each(|byte| answer.read(byte));

            let body = answer.finish();
            assert_eq!(body.is_oversized, is_oversized);
            assert_eq!(String::from_utf8_lossy(&body.bytes).contains('é'), !is_oversized);
            assert_eq!(total_bytes.load(Ordering::Relaxed), others_bytes);
        }
    }
}
