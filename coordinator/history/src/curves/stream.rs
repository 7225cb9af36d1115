//! Parses one worker's metric series, as far as it is *sealed*: finalized in the blob store.

use std::borrow::Cow;
use std::collections::BTreeMap;

use runyard_blobs::manifest_chain::ManifestChainError;
use runyard_blobs::segment::{Segment, SegmentError, SegmentRef};
use runyard_blobs::{BlobStore, StoreError};
use runyard_evaluation::metrics::{GPU_PREFIX, Line, Lines};
use runyard_types::{Digest, WorkerKey};
use serde::Serialize;

/// An error reading a metric series.
#[derive(Debug, thiserror::Error)]
pub enum CurveError {
    #[error(transparent)]
    Manifest(#[from] ManifestChainError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Segment(#[from] SegmentError),
}

/// The part of an attempt's series that stays in the curve after a later attempt has resumed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ResumeCut {
    /// By series key, the step from which later attempts have reported it.
    pub(super) steps: BTreeMap<String, i64>,
    /// The time after which points without a step are not covered by the checkpoint.
    pub(super) until_ms: u64,
}

impl ResumeCut {
    fn keeps(&self, name: &str, step: Option<i64>, at_ms: u64) -> bool {
        match step {
            // GPU metrics also cover the work that was lost after the checkpoint.
            _ if is_gpu_metric(name) => true,
            Some(step) => self.steps.get(name).is_none_or(|resume_step| step < *resume_step),
            None => at_ms <= self.until_ms,
        }
    }
}

pub(super) fn is_gpu_metric(name: &str) -> bool {
    name.starts_with(GPU_PREFIX)
}

/// Splits a series' *key* into its metric and its source. A metric's name has no newline.
pub(super) fn split_key(key: &str) -> (&str, &str) {
    key.split_once('\n').unwrap_or((key, ""))
}

/// Returns the name of the metric whose curve has this key.
pub fn metric_name(key: &str) -> &str {
    split_key(key).0
}

pub(super) fn series_key<'a>(name: &'a str, source: &str) -> Cow<'a, str> {
    if source.is_empty() || is_gpu_metric(name) {
        name.into()
    } else {
        format!("{name}\n{source}").into()
    }
}

/// A worker's metric series, as far as it is sealed.
#[derive(Debug, Clone)]
pub(super) struct MetricStream {
    pub(super) worker: WorkerKey,
    pub(super) manifest: Digest,
    pub(super) bytes: u64,
    pub(super) is_complete: bool,
    pub(super) resume_cut: Option<ResumeCut>,
}

impl MetricStream {
    /// Passes the key, line, time and value of each point in `segments` to `visit_point`, starting at
    /// offset `from`, where a line begins. Returns the offset after the last whole line.
    pub(super) fn scan(
        &self,
        store: &BlobStore,
        segments: &[SegmentRef],
        from: u64,
        mut visit_point: impl FnMut(&str, &Line, u64, f64),
    ) -> Result<u64, CurveError> {
        // The agent has already reported any invalid line.
        let mut visit_line = |line: Line, read_ms: u64| {
            let at_ms = line.at_ms.unwrap_or(read_ms);
            for (name, value) in &line.values {
                let key = series_key(name, &line.source);
                if self.resume_cut.as_ref().is_none_or(|cut| cut.keeps(&key, line.step, at_ms)) {
                    visit_point(&key, &line, at_ms, *value);
                }
            }
        };

        // A line may be split anywhere, including across segments.
        let mut lines = Lines::default();
        let mut read_ms = 0;
        let mut end = from;
        for reference in segments.iter().filter(|reference| reference.to > from) {
            let bytes = store.get_blob(&self.worker.attempt.task.project, &reference.digest)?;
            for record in Segment::open(bytes)?.records_from(from) {
                let record = record?;
                read_ms = record.at_ms;
                lines.push(&record.data, |line| visit_line(line, read_ms));
                if let Some(newline) = record.data.iter().rposition(|byte| *byte == b'\n') {
                    end = record.offset + newline as u64 + 1;
                }
            }
        }

        if self.is_complete {
            lines.finish(|line| visit_line(line, read_ms));
        }
        Ok(end)
    }
}
