//! Offers a spool's segments for upload, one at a time and in order.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use runyard_capture::record::{SkipReason, intact_len};
use runyard_types::TimestampMs;

use super::{Spool, SpoolName, random_id};

/// A segment, and what the leader needs to know with it.
#[derive(Debug, Clone)]
pub struct SegmentUpload {
    pub name: SpoolName,
    pub spool_id: String,
    pub sequence: u64,
    /// Empty if there are only counts to report.
    pub segment: Bytes,
    pub requests: u64,
    pub labels: u64,
    /// What was not recorded since the previous upload, by reason.
    pub skipped: BTreeMap<String, u64>,
    /// The fields that the segment is free of.
    pub applied_drop: Vec<String>,
    /// Those of them that have occurred.
    pub matched_drop: Vec<String>,
    /// This spool has offered the segment before.
    is_repeated: bool,
}

/// The leader's final answer to an upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UploadResult {
    Accepted,
    /// It has had this segment, or a later one of the spool.
    Duplicate,
    /// It will never take this segment.
    Refused,
    /// It takes no segments for this dataset, because the deployment or all rows were removed.
    Unwanted,
}

impl Spool {
    pub(in crate::capture) fn is_upload_due(&self, now: Instant) -> bool {
        let has_news = self.open.is_some() || !self.state.skipped.is_empty();
        !self.closed.is_empty() || has_news && now - self.last_closed >= self.interval()
    }

    /// Returns the oldest segment. The open one is closed only when no other waits, so an absent
    /// coordinator leaves few files.
    pub(in crate::capture) fn next_upload(
        &mut self,
        now: Instant,
        wall_time: TimestampMs,
    ) -> Option<SegmentUpload> {
        if self.closed.is_empty() && self.is_upload_due(now) {
            // An empty segment has no file, so counts are reported from a full disk too.
            let segment = self.open.take().unwrap_or_else(|| self.new_segment());
            self.closed.push_back(segment);
            self.last_closed = now;
        }

        let oldest = self.closed.pop_front()?;
        let mut segment = self.scrub_if_needed(oldest, wall_time)?;
        let bytes = if segment.needs_scrub { None } else { segment.read().ok() };
        let bytes = bytes.filter(|bytes| {
            bytes.len() as u64 == segment.contents.bytes && intact_len(bytes) == bytes.len()
        });
        segment.needs_scrub = bytes.is_none();

        let (spool_id, sequence) = (segment.spool_id.clone(), segment.sequence);
        let contents = segment.contents;
        self.closed.push_front(segment);
        let bytes = bytes?;

        // A repeated upload has the same counts, because the leader may have added them already.
        let earlier_offer = self.offered.take().filter(|(offered, _)| *offered == sequence);
        let is_repeated = earlier_offer.is_some();
        let skipped = earlier_offer.map_or_else(|| self.state.skipped.clone(), |(_, it)| it);
        self.offered = Some((sequence, skipped.clone()));

        Some(SegmentUpload {
            name: self.state.name.clone(),
            spool_id,
            sequence,
            segment: bytes.into(),
            requests: contents.requests,
            labels: contents.labels,
            skipped,
            applied_drop: self.state.settings.drop.clone(),
            matched_drop: self.state.matched.iter().cloned().collect(),
            is_repeated,
        })
    }

    pub(in crate::capture) fn finish_upload(
        &mut self,
        upload: &SegmentUpload,
        result: UploadResult,
    ) {
        let is_oldest = self.closed.front().is_some_and(|oldest| {
            oldest.sequence == upload.sequence && oldest.spool_id == upload.spool_id
        });
        if is_oldest && let Some(segment) = self.closed.pop_front() {
            self.stored_bytes = self.stored_bytes.saturating_sub(segment.contents.bytes);
            segment.delete();
        }

        match result {
            UploadResult::Accepted => self.forget_counts(upload),
            UploadResult::Duplicate if upload.is_repeated => self.forget_counts(upload),
            // An earlier gateway has uploaded it.
            UploadResult::Duplicate if upload.spool_id != self.id => {}
            // Another process has used this ID, as after a snapshot of a running machine.
            UploadResult::Duplicate => {
                tracing::warn!(id = self.id, "capture spool's ID is in use; taking a new one");
                self.id = random_id();
                self.count(SkipReason::Refused, upload.requests + upload.labels);
            }
            UploadResult::Refused | UploadResult::Unwanted => {
                self.count(SkipReason::Refused, upload.requests + upload.labels)
            }
        }
    }

    fn forget_counts(&mut self, upload: &SegmentUpload) {
        self.state.skipped.retain(|reason, count| {
            *count = count.saturating_sub(upload.skipped.get(reason).copied().unwrap_or(0));
            *count > 0
        });
        if !upload.skipped.is_empty() {
            self.save();
        }
    }
}
