//! Interleaves the stage's `$RUNYARD_METRICS` file and the merged points (from TensorBoard, MLflow
//! and GPU samples) into one series, at line boundaries. The series is sealed, that is uploaded and
//! recorded by the coordinator, in segments.

use std::path::Path;

use bytes::Bytes;
use runyard_blobs::segment::SegmentRecord;
use serde::{Deserialize, Serialize};

use crate::metrics::{SERIES_FULL_BYTES, SeriesThinner};
use crate::state_dir::replace_file;

const POSITIONS_FILE: &str = "series-positions";
/// Number of segment ends that are saved. An earlier agent process may have had a seal in flight.
const POSITIONS_MAX: usize = 8;
/// An incomplete line beyond this length is queued without waiting for its end.
const PARTIAL_BYTES_MAX: usize = 1 << 20;

/// An offset in a series, and the offsets in its two sources that it corresponds to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SeriesPosition {
    pub(super) offset: u64,
    /// The offset in `$RUNYARD_METRICS`.
    pub(super) stage: u64,
    /// The offset in the file of merged points.
    pub(super) merged: u64,
}

impl SeriesPosition {
    /// Returns the position of a series that is sealed up to `offset`. Blocks.
    pub(super) fn load(folder: &Path, offset: u64) -> Self {
        let earlier =
            saved_positions(folder).into_iter().filter(|position| position.offset <= offset);
        let earlier = earlier.max_by_key(|position| position.offset).unwrap_or_default();
        Self { offset, stage: earlier.stage + (offset - earlier.offset), merged: earlier.merged }
    }

    /// Saves the end of a segment that is about to be sealed. Blocks.
    pub(super) fn save(self, folder: &Path) -> std::io::Result<()> {
        let mut positions = saved_positions(folder);
        positions.drain(..positions.len().saturating_sub(POSITIONS_MAX - 1));
        positions.push(self);
        replace_file(&folder.join(POSITIONS_FILE), &serde_json::to_vec(&positions)?)
    }
}

fn saved_positions(folder: &Path) -> Vec<SeriesPosition> {
    let saved = fs_err::read(folder.join(POSITIONS_FILE)).ok();
    saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// The records of a series that are not sealed yet.
#[derive(Debug, Default)]
pub(super) struct SeriesQueue {
    /// The end of the queued records.
    end: SeriesPosition,
    records: Vec<SegmentRecord>,
    /// The start of a line of `$RUNYARD_METRICS` that waits for its end.
    partial: Vec<u8>,
    /// Whether the series so far ends inside a line of `$RUNYARD_METRICS`.
    is_mid_line: bool,
    thinner: SeriesThinner,
}

impl SeriesQueue {
    /// Creates the queue of a series that is sealed up to `end`.
    pub(super) fn new(end: SeriesPosition) -> Self {
        Self { end, ..Self::default() }
    }

    pub(super) fn end(&self) -> SeriesPosition {
        self.end
    }

    /// Returns the offset of the first queued record, or the end if there is none.
    pub(super) fn start(&self) -> u64 {
        self.records.first().map_or(self.end.offset, |record| record.offset)
    }

    pub(super) fn take(&mut self) -> Vec<SegmentRecord> {
        std::mem::take(&mut self.records)
    }

    /// Takes the next bytes of `$RUNYARD_METRICS`, which start at offset `from` of that file.
    pub(super) fn push_stage_file(&mut self, from: u64, bytes: &[u8], at_ms: u64) {
        let sealed = usize::try_from(self.end.stage.saturating_sub(from)).unwrap_or(usize::MAX);
        let (sealed, unsealed) = bytes.split_at(sealed.min(bytes.len()));
        if let Some(last) = sealed.last() {
            self.is_mid_line = *last != b'\n';
        }

        self.partial.extend_from_slice(unsealed);
        let complete_len =
            self.partial.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        let is_overlong = self.partial.len() - complete_len > PARTIAL_BYTES_MAX;
        self.queue_stage(if is_overlong { self.partial.len() } else { complete_len }, at_ms);
    }

    /// Queues a last line of `$RUNYARD_METRICS` that has no newline. With `has_more`, ends it so that
    /// merged lines can follow.
    pub(super) fn finish_stage_file(&mut self, has_more: bool, at_ms: u64) {
        self.queue_stage(self.partial.len(), at_ms);
        if (has_more || self.is_thinned()) && std::mem::take(&mut self.is_mid_line) {
            self.queue(Bytes::from_static(b"\n"), at_ms);
        }
    }

    fn queue_stage(&mut self, count: usize, at_ms: u64) {
        if count == 0 {
            return;
        }

        let rest = self.partial.split_off(count);
        let bytes = std::mem::replace(&mut self.partial, rest);
        self.is_mid_line = !bytes.ends_with(b"\n");
        self.end.stage += count as u64;
        self.queue(bytes.into(), at_ms);
    }

    /// Returns whether [`Self::push_merged`] may be called now.
    pub(super) fn accepts_merged(&self) -> bool {
        !self.is_mid_line
    }

    /// Queues the next whole lines of the merged points.
    pub(super) fn push_merged(&mut self, lines: Bytes, at_ms: u64) {
        self.end.merged += lines.len() as u64;
        self.queue(lines, at_ms);
    }

    /// Returns whether further lines are thinned, so that one worker cannot exhaust the store or its
    /// readers.
    pub(super) fn is_thinned(&self) -> bool {
        self.end.offset >= SERIES_FULL_BYTES
    }

    /// Queues the points that thinning has held back, so that the records reach [`Self::end`].
    pub(super) fn flush(&mut self, at_ms: u64) {
        for part in self.thinner.take_lines().chunks(PARTIAL_BYTES_MAX) {
            self.add_record(Bytes::copy_from_slice(part), at_ms);
        }
    }

    fn queue(&mut self, data: Bytes, at_ms: u64) {
        if !self.is_thinned() {
            return self.add_record(data, at_ms);
        }
        for line in data.split_inclusive(|byte| *byte == b'\n') {
            self.thinner.push(line, at_ms);
            if self.thinner.is_full(self.end.offset) {
                self.flush(at_ms);
            }
        }
    }

    fn add_record(&mut self, data: Bytes, at_ms: u64) {
        if !data.is_empty() {
            let offset = self.end.offset;
            self.end.offset += data.len() as u64;
            self.records.push(SegmentRecord {
                offset,
                at_ms,
                stderr: false,
                data,
                dropped_bytes: 0,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(queue: &mut SeriesQueue) -> String {
        let bytes = queue.take().into_iter().flat_map(|record| record.data).collect();
        String::from_utf8(bytes).expect("text")
    }

    #[test]
    fn long_series_is_thinned_and_keeps_its_spikes_its_count_and_its_end() {
        let value = |step| match step {
            123 => "9",
            15_000 => "NaN",
            25_000 => "-9",
            _ => "1",
        };
        let lines = (0..30_000).map(|step| format!(r#"{{"step":{step},"loss":{}}}"#, value(step)));
        let file = Vec::from_iter(lines).join("\n");

        for (thinned_bytes, points_max) in [(0, 9), (64 << 20, 5)] {
            let offset = SERIES_FULL_BYTES + thinned_bytes;
            let mut queue = SeriesQueue::new(SeriesPosition { offset, stage: 0, merged: 0 });
            queue.push_stage_file(0, file.as_bytes(), 0);
            queue.finish_stage_file(false, 0);
            queue.flush(0);

            let (mut steps, mut count) = (Vec::new(), 0);
            runyard_evaluation::metrics::Lines::default().push(
                text(&mut queue).as_bytes(),
                |line| {
                    count += i64::from(line.skipped) + 1;
                    assert_eq!(line.step, Some(count - 1));
                    steps.push(count - 1);
                },
            );
            assert!([123, 15_000, 25_000, 29_999].iter().all(|step| steps.contains(step)));
            assert!(steps.len() <= points_max, "{steps:?}");
        }
    }

    #[test]
    fn merged_lines_never_split_a_line_of_the_stage() {
        let mut queue = SeriesQueue::default();
        queue.push_stage_file(0, b"one\ntw", 0);
        queue.push_merged("A\n".into(), 0);
        queue.push_stage_file(6, b"o\nthree", 0);
        queue.finish_stage_file(true, 0);
        queue.push_merged("B\n".into(), 0);
        assert_eq!(text(&mut queue), "one\nA\ntwo\nthree\nB\n");
        assert_eq!(queue.end(), SeriesPosition { offset: 18, stage: 13, merged: 4 });
    }

    #[test]
    fn series_without_merged_lines_is_the_file_of_the_stage() {
        let mut queue = SeriesQueue::default();
        queue.push_stage_file(0, b"one\ntwo", 0);
        queue.finish_stage_file(false, 0);
        assert_eq!(text(&mut queue), "one\ntwo");
    }

    #[test]
    fn series_continues_from_either_end_of_an_unacknowledged_segment() {
        let folder = tempfile::tempdir().expect("a folder");
        let load = |offset| SeriesPosition::load(folder.path(), offset);
        let first = SeriesPosition { offset: 10, stage: 6, merged: 4 };
        let second = SeriesPosition { offset: 30, stage: 10, merged: 20 };
        first.save(folder.path()).expect("saved");
        second.save(folder.path()).expect("saved");
        assert_eq!([load(10), load(30)], [first, second]);
        assert_eq!(load(4), SeriesPosition { offset: 4, stage: 4, merged: 0 });
    }

    #[test]
    fn series_that_an_older_agent_sealed_inside_a_line_completes_that_line_first() {
        let mut queue = SeriesQueue::new(SeriesPosition { offset: 6, stage: 6, merged: 0 });
        queue.push_stage_file(0, b"one\ntw", 0);
        assert!(!queue.accepts_merged());
        queue.push_stage_file(6, b"o\n", 0);
        assert!(queue.accepts_merged());
        assert_eq!((queue.start(), text(&mut queue)), (6, "o\n".to_owned()));
    }
}
