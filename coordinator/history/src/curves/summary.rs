//! A size-limited summary of a worker's metric series, which is updated as the series grows.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};
use runyard_blobs::BlobStore;
use runyard_blobs::manifest_chain::segments_from;
use runyard_blobs::segment::SegmentRef;
use runyard_evaluation::metrics::{CURVES_MAX, Line};
use runyard_types::{Digest, decode, encode};
use serde::{Deserialize, Serialize};

use super::sample::{CurvePoint, CurveSample};
use super::stream::{CurveError, MetricStream, is_gpu_metric};

/// Maximum number of points kept of one series, of which at least a quarter is in use.
const SERIES_POINTS_MAX: usize = 4_096;
/// Maximum number of points kept of all series. The more series there are, the fewer each gets.
pub(super) const POINTS_MAX: usize = 256 << 10;
/// Maximum number of GPU series.
const GPU_NAMES_MAX: usize = 256;
const POINT_BYTES: usize = 32;

/// A sample of each series in a stream.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StreamSummary {
    pub(super) series: BTreeMap<String, CurveSample>,
    /// Whether the agent has thinned out points.
    pub(super) is_thinned: bool,
    /// Whether the stream has more series than the limit.
    pub(super) has_omitted_series: bool,
    /// How many of `series` are GPU metrics.
    gpu_names: usize,
    /// A digest of the stream's resume cut, which drops the points that a later attempt repeats.
    cut: Option<Digest>,
    /// The newest manifest that was read, and whether the stream was complete then.
    read: Option<(Digest, bool)>,
    /// The last segment that was read.
    last_segment: Option<SegmentRef>,
    /// The offset at which reading continues.
    offset: u64,
}

impl StreamSummary {
    /// Reads what the summary lacks of `stream`. Returns whether the summary has changed.
    pub(super) fn update(
        &mut self,
        store: &BlobStore,
        stream: &MetricStream,
    ) -> Result<bool, CurveError> {
        let cut = stream.resume_cut.as_ref().map(|cut| Digest::of(&encode(cut)));
        let stream_version = Some((stream.manifest, stream.is_complete));
        if (self.cut, self.read) == (cut, stream_version) {
            return Ok(false);
        }

        let project = &stream.worker.attempt.task.project;
        let segments = segments_from(store, project, Some(stream.manifest), 0)?;
        // A restored backup may continue a stream differently, and a follower may know less of it.
        let is_prefix = self.cut == cut
            && self.read.is_some_and(|(_, was_complete)| !was_complete)
            && self.last_segment.as_ref().is_some_and(|last| segments.contains(last));
        if !is_prefix {
            *self = Self { cut, ..Self::default() };
        }

        let from = self.offset;
        let add_point = |key: &str, line: &Line, at_ms, value| {
            if line.skipped > 0
                && let Some(series) = self.series.get_mut(key)
            {
                series.skip(line.skipped);
                self.is_thinned = true;
            }
            self.push(key, line.step, at_ms, value);
        };
        self.offset = stream.scan(store, &segments, from, add_point)?;
        self.read = stream_version;
        self.last_segment = segments.last().cloned();
        Ok(true)
    }

    pub(super) fn push(&mut self, name: &str, step: Option<i64>, at_ms: u64, value: f64) {
        let capacity = self.capacity();
        if let Some(series) = self.series.get_mut(name) {
            return series.push(step, at_ms, value, capacity);
        }

        let is_full = if is_gpu_metric(name) {
            self.gpu_names >= GPU_NAMES_MAX
        } else {
            self.series.len() - self.gpu_names >= CURVES_MAX
        };
        if is_full {
            self.has_omitted_series = true;
            return;
        }

        self.gpu_names += usize::from(is_gpu_metric(name));
        self.series.entry(name.to_owned()).or_default().push(step, at_ms, value, capacity);
        let new_capacity = self.capacity();
        if new_capacity < capacity {
            self.series.values_mut().for_each(|series| series.shrink_to(new_capacity));
        }
    }

    fn capacity(&self) -> usize {
        (POINTS_MAX / self.series.len().next_power_of_two()).min(SERIES_POINTS_MAX)
    }

    /// Encodes the summary as: header length, header, each series' length and points, checksum.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let header = encode(self);
        let mut bytes = Vec::new();
        bytes.put_u32_le(header.len() as u32);
        bytes.put_slice(&header);

        for series in self.series.values() {
            bytes.put_u32_le(series.points.len() as u32);
            for point in &series.points {
                bytes.put_u64_le(point.index);
                bytes.put_i64_le(point.step);
                bytes.put_u64_le(point.at_ms);
                bytes.put_f64_le(point.value);
            }
        }

        let checksum = crc32c::crc32c(&bytes);
        bytes.put_u32_le(checksum);
        bytes
    }

    /// Decodes the output of [`Self::to_bytes`], or returns `None` if it is damaged.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (mut rest, checksum) = bytes.split_last_chunk()?;
        if crc32c::crc32c(rest) != u32::from_le_bytes(*checksum) {
            return None;
        }

        let mut summary: Self = decode("a metric summary", take_items(&mut rest, 1)?).ok()?;
        for series in summary.series.values_mut() {
            let points = take_items(&mut rest, POINT_BYTES)?.chunks(POINT_BYTES);
            series.points.extend(points.map(|mut point| CurvePoint {
                index: point.get_u64_le(),
                step: point.get_i64_le(),
                at_ms: point.get_u64_le(),
                value: point.get_f64_le(),
            }));
        }
        Some(summary)
    }
}

/// Removes a count and that many items from the front of `bytes`, and returns the items.
fn take_items<'a>(bytes: &mut &'a [u8], item_bytes: usize) -> Option<&'a [u8]> {
    let (count, rest) = bytes.split_first_chunk()?;
    let (items, rest) =
        rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(item_bytes)?)?;
    *bytes = rest;
    Some(items)
}
