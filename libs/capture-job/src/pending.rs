//! Reads the records of pending segments, and stores the feedback labels that are still waiting.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use runyard_blobs::Chunk;
use runyard_capture::record::{
    DropFields, LabelRecord, Record, RequestRecord, SkipReason, read_segment,
};
use runyard_types::{Digest, TimestampMs};
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::job::{CaptureJob, WaitingFeedback};
use crate::stored_files::{ChunkStore, internal, unless_lost};

/// How long a feedback label waits for its rows, which may still be in another gateway's spool.
const LABEL_WAIT_MS: u64 = 3_600_000;
/// Size limit of the waiting labels. The newest stay.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The reason for a skipped feedback label whose row has not arrived in time.
pub(crate) const UNMATCHED_LABEL: &str = "unmatched_label";

/// A feedback label. Waiting labels are stored in one blob, as JSON Lines.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PendingLabel {
    pub(crate) record: LabelRecord,
    /// When it stops waiting. This counts from its first join, because gateways upload their backlogs
    /// in any order.
    until: TimestampMs,
    /// Whether the last join found a row for it. Further rows of a key may still arrive.
    #[serde(skip)]
    pub(crate) has_matched: bool,
}

/// The records of a job, as the current settings allow them.
#[derive(Debug, Default)]
pub(crate) struct PendingRecords {
    pub(crate) requests: Vec<RequestRecord>,
    /// The labels that have been waiting, and then the new ones.
    pub(crate) labels: Vec<PendingLabel>,
    pub(crate) skipped: BTreeMap<String, u64>,
    /// When a gateway got the newest of the labels that have found a row.
    pub(crate) newest_matched: Option<TimestampMs>,
}

impl PendingRecords {
    /// Reads the segments and the waiting labels. Lost data is counted as skipped.
    ///
    /// # Errors
    /// Fails if a segment may be readable later.
    pub(crate) fn read(store: &dyn ChunkStore, job: &CaptureJob) -> Result<Self, Status> {
        let read = |blob| read_blob(store, blob);
        let dropped = DropFields::new(&job.settings.drop);
        let mut records = Self::default();

        if let Some(waiting) = job.waiting_labels {
            for line in read(waiting)?.split(|byte| *byte == b'\n') {
                if let Ok(PendingLabel { record, until, .. }) = serde_json::from_slice(line) {
                    records.add(job, &dropped, Record::Label(record), until);
                }
            }
        }

        let until = TimestampMs(job.now.0.saturating_add(LABEL_WAIT_MS));
        for segment in &job.segments {
            let mut lost_count = segment.records;
            let bytes = segment.blob.map(read).transpose()?.unwrap_or_default();
            for record in read_segment(&bytes).flatten() {
                records.add(job, &dropped, record, until);
                lost_count = lost_count.saturating_sub(1);
            }
            records.skip(SkipReason::Damaged.as_str(), lost_count);
        }
        Ok(records)
    }

    /// Adds a record, or counts it as skipped. A label may wait until `until`.
    fn add(&mut self, job: &CaptureJob, dropped: &DropFields, record: Record, until: TimestampMs) {
        if matches!(&record, Record::Label(label) if !label.fits_key(job.settings.key.as_deref())) {
            return self.skip(SkipReason::Refused.as_str(), 1);
        }
        if record.time() < job.expired_before {
            return self.skip(SkipReason::Expired.as_str(), 1);
        }

        match dropped.apply(record, &mut BTreeSet::new()) {
            Some(Record::Request(mut request)) => {
                if job.settings.files.is_none() {
                    request.omit_upload();
                }
                self.requests.push(request);
            }
            Some(Record::Label(record)) => {
                self.labels.push(PendingLabel { record, until, has_matched: false });
            }
            None => self.skip(SkipReason::Refused.as_str(), 1),
        }
    }

    pub(crate) fn skip(&mut self, reason: &str, count: u64) {
        if count > 0 {
            let total = self.skipped.entry(reason.to_owned()).or_default();
            *total = total.saturating_add(count);
        }
    }

    /// Stores those of `labels` that may wait longer, and counts the others that have found no row.
    pub(crate) fn store_waiting_labels(
        &mut self,
        store: &dyn ChunkStore,
        labels: Vec<PendingLabel>,
        now: TimestampMs,
    ) -> Result<Option<WaitingFeedback>, Status> {
        let (mut lines, mut bytes, mut until) = (Vec::new(), 0, now);
        let (mut newest, mut unmatched) = (TimestampMs(0), 0);
        let unmatched_count = labels.iter().filter(|label| !label.has_matched).count() as u64;
        for label in labels.iter().rev().filter(|label| label.until >= now) {
            let line = serde_json::to_vec(label).map_err(internal)?;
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
        let chunk = Chunk::new(Bytes::from(lines.join(&b'\n')));
        let blob = chunk.id;
        store.put(vec![chunk])?;
        Ok(Some(WaitingFeedback { blob, until, newest, unmatched }))
    }
}

/// Reads a segment. A lost segment counts as empty.
fn read_blob(store: &dyn ChunkStore, blob: Digest) -> Result<Bytes, Status> {
    let bytes = unless_lost(store.get(&[blob]))?.and_then(|mut chunks| chunks.pop());
    Ok(bytes.unwrap_or_default())
}
