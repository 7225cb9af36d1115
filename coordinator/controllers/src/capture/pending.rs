//! Reads the records of pending segments, and stores the feedback labels that go on waiting.

use std::collections::BTreeSet;

use runyard_blobs::{BlobStore, StoreError};
use runyard_capture::record::{
    DropFields, LabelRecord, LabelTarget, Record, RequestRecord, SkipReason, read_segment,
};
use runyard_requests::grpc_status::{internal, shared_store_status, store_status};
use runyard_state::entity::{Capture, CaptureSkips, PendingSegment, WaitingLabels};
use runyard_types::{Digest, TimestampMs};
use serde::{Deserialize, Serialize};
use tonic::Status;

/// The size of the segments from which one version is made. Making it takes about three times as much
/// memory.
pub(super) const BATCH_BYTES_MAX: u64 = 64 << 20;
/// How long a feedback label waits for its rows, which may still be in another gateway's spool.
const LABEL_WAIT_MS: u64 = 3_600_000;
/// Size limit of the waiting labels. The newest stay.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The reason for a skipped feedback label whose row has not arrived in time.
pub(super) const UNMATCHED_LABEL: &str = "unmatched_label";

/// Returns the first pending segments, as many as one version takes.
pub(super) fn batch(capture: &Capture) -> &[PendingSegment] {
    let mut bytes = 0;
    let taken = capture.pending.iter().take_while(|segment| {
        let has_space = bytes < BATCH_BYTES_MAX;
        bytes = segment.bytes.saturating_add(bytes);
        has_space
    });
    &capture.pending[..taken.count()]
}

/// A feedback label. The blob of those that wait has one as JSON on each line.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PendingLabel {
    pub(super) record: LabelRecord,
    /// When it stops waiting. This counts from its first join, because gateways upload their backlogs
    /// in any order.
    until: TimestampMs,
    /// Whether the last join found a row for it. Further rows of a key may still arrive.
    #[serde(skip)]
    pub(super) has_matched: bool,
}

/// The records of a [`batch`], as the current settings allow them.
#[derive(Debug, Default)]
pub(super) struct PendingRecords {
    pub(super) requests: Vec<RequestRecord>,
    /// The labels that have been waiting, and then the new ones.
    pub(super) labels: Vec<PendingLabel>,
    pub(super) skipped: CaptureSkips,
}

impl PendingRecords {
    /// Reads the next batch and the waiting labels. What is lost is counted as skipped.
    ///
    /// # Errors
    /// Fails if a segment may be readable later, unless `gives_up`.
    pub(super) fn read(
        store: &BlobStore,
        capture: &Capture,
        now: TimestampMs,
        gives_up: bool,
    ) -> Result<Self, Status> {
        // Until then, a new leader does not know all blobs.
        store.check_caught_up().map_err(store_status)?;

        let read = |blob| read_blob(store, capture, blob, gives_up).map_err(store_status);
        let dropped = DropFields::new(capture.dropped_fields());
        let mut records = Self::default();

        if let Some(waiting) = capture.waiting_labels {
            for line in read(waiting.blob)?.split(|byte| *byte == b'\n') {
                if let Ok(PendingLabel { record, until, .. }) = serde_json::from_slice(line) {
                    records.add(capture, &dropped, Record::Label(record), until);
                }
            }
        }

        let until = TimestampMs(now.0.saturating_add(LABEL_WAIT_MS));
        for segment in batch(capture) {
            let mut lost_count = segment.records;
            for record in read_segment(&read(segment.blob)?).flatten() {
                records.add(capture, &dropped, record, until);
                lost_count = lost_count.saturating_sub(1);
            }
            records.skip(SkipReason::Damaged.as_str(), lost_count);
        }
        Ok(records)
    }

    /// Adds a record, or counts it as skipped. A label may wait until `until`.
    fn add(&mut self, capture: &Capture, dropped: &DropFields, record: Record, until: TimestampMs) {
        if matches!(&record, Record::Label(label) if is_for_another_key(capture, label)) {
            return self.skip(SkipReason::Refused.as_str(), 1);
        }
        if record.time() < capture.expired_before {
            return self.skip(SkipReason::Expired.as_str(), 1);
        }

        match dropped.apply(record, &mut BTreeSet::new()) {
            Some(Record::Request(request)) => self.requests.push(request),
            Some(Record::Label(record)) => {
                self.labels.push(PendingLabel { record, until, has_matched: false });
            }
            None => self.skip(SkipReason::Refused.as_str(), 1),
        }
    }

    pub(super) fn skip(&mut self, reason: &str, count: u64) {
        if count > 0 {
            let total = self.skipped.entry(reason.to_owned()).or_default();
            *total = total.saturating_add(count);
        }
    }

    /// Stores those of `labels` that may wait longer, and counts the others that have found no row.
    pub(super) fn store_waiting_labels(
        &mut self,
        store: &BlobStore,
        capture: &Capture,
        labels: Vec<PendingLabel>,
        now: TimestampMs,
    ) -> Result<Option<WaitingLabels>, Status> {
        let (mut lines, mut bytes, mut until) = (Vec::new(), 0, now);
        let (mut newest, mut unmatched) = (TimestampMs(0), 0);
        let unmatched_count = labels.iter().filter(|label| !label.has_matched).count() as u64;
        for label in labels.iter().rev().filter(|label| label.until >= now) {
            let line = serde_json::to_vec(label).map_err(|error| internal(&error))?;
            bytes += line.len() + 1;
            if bytes > WAITING_BYTES_MAX {
                break;
            }
            lines.push(line);
            unmatched += u64::from(!label.has_matched);
            newest = newest.max(label.record.received.min(now));
            until = until.max(label.until);
        }

        self.skip(UNMATCHED_LABEL, unmatched_count - unmatched);
        if lines.is_empty() {
            return Ok(None);
        }

        lines.reverse();
        let blob =
            store.put_blob(&capture.project, lines.join(&b'\n')).map_err(shared_store_status)?;
        Ok(Some(WaitingLabels { blob, until, newest, unmatched }))
    }
}

/// Reads a segment. One that is lost counts as empty.
fn read_blob(
    store: &BlobStore,
    capture: &Capture,
    blob: Digest,
    gives_up: bool,
) -> Result<bytes::Bytes, StoreError> {
    match store.get_blob(&capture.project, &blob) {
        Err(error) if gives_up || !error.is_transient() => {
            let error = &error as &dyn std::error::Error;
            tracing::error!(dataset = %capture.settings.to, error, "a captured segment is lost");
            Ok(bytes::Bytes::new())
        }
        read => read,
    }
}

fn is_for_another_key(capture: &Capture, label: &LabelRecord) -> bool {
    matches!(&label.target, LabelTarget::Key { field, .. } if capture.settings.key.as_ref() != Some(field))
}
