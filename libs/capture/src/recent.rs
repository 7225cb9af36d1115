//! The last requests of a deployment, as they were sent, for replay.

use crate::error::{CaptureError, Result};
use crate::record::{Outcome, Record, RequestRecord, TABLE_METHOD, append_record, read_segment};

/// Maximum number of requests that are kept.
pub const RECENT_REQUESTS_MAX: usize = 2000;
const RECENT_BYTES_MAX: usize = 8 << 20;

/// Returns the file with the newest successful requests among `previous` and `requests`.
pub fn update_recent(
    previous: &[u8],
    requests: &[RequestRecord],
    expired_before_ms: u64,
) -> Result<Vec<u8>> {
    let previous = read_recent(previous, RECENT_REQUESTS_MAX)?;
    let mut kept: Vec<_> = previous.iter().chain(requests).collect();
    kept.retain(|request| request.outcome == Outcome::Success && request.method != TABLE_METHOD);
    kept.retain(|request| request.has_original_request() && request.time.0 >= expired_before_ms);
    kept.sort_by_key(|request| request.time);

    let mut total_bytes = 0;
    let newest_first = kept.into_iter().rev().take(RECENT_REQUESTS_MAX).map_while(|request| {
        let mut frame = Vec::new();
        append_record(&mut frame, &Record::Request(request.clone()));
        total_bytes += frame.len();
        (total_bytes <= RECENT_BYTES_MAX).then_some(frame)
    });
    let mut frames: Vec<_> = newest_first.collect();
    frames.reverse();
    Ok(frames.concat())
}

/// Returns the newest `count` requests of the file, oldest first.
pub fn read_recent(file: &[u8], count: usize) -> Result<Vec<RequestRecord>> {
    let mut requests = Vec::new();
    for record in read_segment(file) {
        let record = record.map_err(|error| CaptureError::Unreadable(error.to_string()))?;
        if let Record::Request(request) = record {
            requests.push(request);
        }
    }
    Ok(requests.split_off(requests.len().saturating_sub(count)))
}
