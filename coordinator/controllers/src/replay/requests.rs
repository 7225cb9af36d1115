//! Reads the requests to replay from a captured dataset and its pending segments.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_blobs::BlobStore;
use runyard_capture::record::{DropFields, Outcome, Record, RequestRecord, read_segment};
use runyard_capture::{RECENT_FILE, read_recent};
use runyard_leader::replay::AnswerPair;
use runyard_state::State;
use runyard_state::entity::Capture;
use runyard_support::error_chain;
use runyard_types::{DatasetName, TimestampMs};

use crate::captured_files::CapturedFiles;

/// The size of the pending segments that are read, beyond which older requests are left out.
const PENDING_BYTES_MAX: u64 = 16 << 20;

/// The newest captured requests that were answered well.
#[derive(Debug)]
pub(super) struct CapturedRequests {
    pub(super) dataset: DatasetName,
    /// Oldest first, and never empty.
    pub(super) requests: Vec<RequestRecord>,
    pub(super) oldest: TimestampMs,
    pub(super) drop: DropFields,
}

impl CapturedRequests {
    /// Reads up to `count` requests, or returns `None` if there are none. Blocks.
    pub(super) fn read(
        store: &Arc<BlobStore>,
        state: &State,
        capture: &Capture,
        count: usize,
    ) -> Result<Option<Self>, String> {
        let dataset = capture.settings.to.clone();
        let mut records = read_stored(store, state, capture, count)?;
        records.extend(read_pending(store, capture)?);

        // `drop` may have grown since a request was recorded.
        let drop = DropFields::new(&capture.settings.drop);
        let cutoff = state.requests_gone_before(&capture.project, &dataset);
        let mut requests: Vec<RequestRecord> = (records.into_iter().rev())
            .filter(|request| request.outcome == Outcome::Success && request.time >= cutoff)
            .filter(RequestRecord::has_original_request)
            .filter_map(|request| without_fields(&drop, RequestRecord { answer: None, ..request }))
            .take(count)
            .collect();
        requests.reverse();

        let oldest = requests.iter().map(|request| request.time).min();
        Ok(oldest.map(|oldest| Self { dataset, requests, oldest, drop }))
    }

    /// Removes the `drop` fields from answers in JSON, which the report may quote.
    pub(super) fn remove_dropped_fields(&self, answers: &mut AnswerPair) {
        for answer in [&mut answers.old, &mut answers.new] {
            let Ok(body) = serde_json::from_slice::<serde_json::Value>(&answer.body) else {
                if let Ok(stream) = std::str::from_utf8(&answer.body) {
                    answer.body = self.drop.clean_events(stream).into();
                }
                continue;
            };

            let kept = self.drop.clean(body.to_string(), &mut BTreeSet::new());
            answer.is_too_large = kept.is_none();
            answer.body = kept.map(|json| json.text).unwrap_or_default().into();
        }
    }
}

fn read_stored(
    store: &Arc<BlobStore>,
    state: &State,
    capture: &Capture,
    count: usize,
) -> Result<Vec<RequestRecord>, String> {
    let project = &capture.project;
    let dataset = state.dataset(project, &capture.settings.to);
    let Some(version) = dataset.and_then(|dataset| dataset.latest()) else { return Ok(Vec::new()) };

    let file = CapturedFiles::open(store, project, version.root)
        .and_then(|files| files.read(RECENT_FILE))
        .map_err(|error| error_chain(&error))?;
    read_recent(&file.unwrap_or_default(), count).map_err(|error| error_chain(&error))
}

/// Returns the requests of the newest pending segments, oldest first.
fn read_pending(store: &BlobStore, capture: &Capture) -> Result<Vec<RequestRecord>, String> {
    let mut bytes = 0_u64;
    let first = capture.pending.iter().rposition(|segment| {
        bytes = bytes.saturating_add(segment.bytes);
        bytes > PENDING_BYTES_MAX
    });

    let mut requests = Vec::new();
    for segment in &capture.pending[first.unwrap_or(0)..] {
        let blob =
            store.get_blob(&capture.project, &segment.blob).map_err(|error| error_chain(&error))?;
        requests.extend(read_segment(&blob).filter_map(|record| into_request(record.ok()?)));
    }
    Ok(requests)
}

fn without_fields(drop: &DropFields, request: RequestRecord) -> Option<RequestRecord> {
    into_request(drop.apply(Record::Request(request), &mut BTreeSet::new())?)
}

fn into_request(record: Record) -> Option<RequestRecord> {
    match record {
        Record::Request(request) => Some(request),
        Record::Label(_) => None,
    }
}
