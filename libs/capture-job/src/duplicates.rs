//! Leaves out the predictions that an earlier table has added.
//!
//! A file of rows from tables has an index of their fingerprints, which expires with it.

use std::collections::HashSet;

use runyard_capture::record::RequestRecord;
use runyard_capture::{file_span, index_name};
use tonic::Status;

use crate::stored_files::{StoredFiles, unless_lost};

/// The pseudo-column under which the fingerprint index is named.
const INDEX: &str = "\0fingerprints";

/// Writes the index of the file `name`, whose rows are `requests`.
pub(crate) fn write_fingerprints(
    files: &mut StoredFiles<'_>,
    name: &str,
    requests: &[RequestRecord],
) -> Result<(), Status> {
    let index = Vec::from_iter(requests.iter().filter_map(hash).flat_map(u64::to_be_bytes));
    if index.is_empty() { Ok(()) } else { files.write(&index_name(name, INDEX), index) }
}

/// Removes those of `requests` that are in `files` or repeat an earlier one, and counts them.
pub(crate) fn remove_duplicates(
    files: &mut StoredFiles<'_>,
    requests: &mut Vec<RequestRecord>,
) -> Result<u64, Status> {
    let times =
        requests.iter().filter_map(|it| Some(if it.fingerprint?.has_time { it.time.0 } else { 0 }));
    let Some(since_ms) = times.min() else { return Ok(0) };
    let may_match = |name: &&String| file_span(name).is_some_and(|span| span.last_ms >= since_ms);
    let indexes = files.entries.keys().filter(may_match).map(|name| index_name(name, INDEX));

    let mut new: HashSet<u64> = requests.iter().filter_map(hash).collect();
    for index in Vec::from_iter(indexes) {
        let bytes = unless_lost(files.read(&index))?.unwrap_or_default();
        for known in bytes.as_chunks().0 {
            new.remove(&u64::from_be_bytes(*known));
        }
    }

    let count_before = requests.len();
    requests.retain(|request| hash(request).is_none_or(|hash| new.remove(&hash)));
    Ok((count_before - requests.len()) as u64)
}

fn hash(request: &RequestRecord) -> Option<u64> {
    request.fingerprint.map(|fingerprint| fingerprint.hash)
}
