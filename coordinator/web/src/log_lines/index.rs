//! Finds the lines of a log by number.
//!
//! Line N starts after the Nth newline, so its number never changes. Manifests count the newlines
//! of each segment and segments those of each block, so only the blocks of the wanted lines are read.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use runyard_blobs::segment::{Segment, SegmentError, SegmentRecord, SegmentRef};
use runyard_text::{
    FAILURE_CONTEXT_LINES_MAX, FAILURE_CONTEXT_LINES_MIN, Sanitiser, failure_lines,
};
use runyard_types::{ByteSize, Digest};
use tonic::Status;

use super::assembler::{LineAssembler, LogLine};

/// How much of a line is shown.
pub(super) const LINE_BYTES_MAX: usize = 8 << 10;
/// How much of a line is searched.
const SEARCHED_LINE_BYTES_MAX: usize = 256 << 10;
/// How long one search call reads before it returns a place to continue.
const SEARCH_TIME_MAX: Duration = Duration::from_millis(500);
/// The largest log that is shown without its server's lines. No index counts those, so each request
/// reads the log from its start.
const FILTERED_BYTES_MAX: u64 = 128 << 20;

/// A log's segments at one moment, sealed and live.
pub(super) struct LogIndex<'a> {
    segments: Vec<(LogExtent, SegmentData)>,
    load: &'a dyn Fn(Digest) -> Result<Bytes, Status>,
    hides_server: bool,
}

enum SegmentData {
    Sealed(Digest),
    Live(Segment),
}

/// The size of a segment or a block.
#[derive(Debug, Clone, Copy)]
struct LogExtent {
    bytes: u64,
    newlines: u64,
}

impl<'a> LogIndex<'a> {
    /// `live` continues `sealed`, and `load` reads a sealed segment.
    pub(super) fn new(
        sealed: &[SegmentRef],
        live: Vec<Segment>,
        load: &'a dyn Fn(Digest) -> Result<Bytes, Status>,
    ) -> Self {
        let sealed = sealed.iter().map(|segment| {
            let extent = LogExtent {
                bytes: segment.to.saturating_sub(segment.from),
                newlines: segment.lines,
            };
            (extent, SegmentData::Sealed(segment.digest))
        });
        let live = live.into_iter().map(|segment| {
            (
                LogExtent { bytes: segment.end() - segment.start(), newlines: segment.lines() },
                SegmentData::Live(segment),
            )
        });
        Self { segments: sealed.chain(live).collect(), load, hides_server: false }
    }

    /// Leaves out the lines of the stage's server, and numbers the others anew.
    pub(super) fn without_server(self) -> Result<Self, Status> {
        let bytes =
            self.segments.iter().map(|(extent, _)| extent.bytes).fold(0, u64::saturating_add);
        if bytes > FILTERED_BYTES_MAX {
            return Err(Status::failed_precondition(format!(
                "the server's lines cannot be hidden in a log of more than {}; download it instead",
                ByteSize(FILTERED_BYTES_MAX)
            )));
        }
        Ok(Self { hides_server: true, ..self })
    }

    /// Returns the lines that are shown for a failure. `total` is the number of lines.
    pub(super) fn failure(&self, total: u64, count: usize) -> Result<Vec<LogLine>, Status> {
        let last = |count: usize| self.window(total.saturating_sub(count as u64), count);
        let mut lines = last(FAILURE_CONTEXT_LINES_MIN.max(count))?;
        if lines.iter().any(|line| line.server) {
            lines = last(FAILURE_CONTEXT_LINES_MAX)?;
        }
        Ok(failure_lines(lines, count))
    }

    /// Returns the number of lines, including an unfinished last one.
    pub(super) fn line_count(&self) -> Result<u64, Status> {
        if self.hides_server {
            let mut count = 0;
            self.scan(0, LINE_BYTES_MAX, |_, _| {
                count += 1;
                ControlFlow::Continue(())
            })?;
            return Ok(count);
        }

        let Some((_, last)) = self.segments.last() else { return Ok(0) };
        let last = self.open(last)?;
        let last_record = last.records_from(last.end().saturating_sub(1)).next().transpose();
        let has_unfinished_line = last_record
            .map_err(corrupt_segment)?
            .is_some_and(|record| record.dropped_bytes > 0 || record.data != "\n");

        let newlines = self.segments.iter().map(|(extent, _)| extent.newlines);
        Ok(newlines.fold(u64::from(has_unfinished_line), u64::saturating_add))
    }

    /// Returns `count` lines from line `from`, or fewer at the end of the log.
    pub(super) fn window(&self, from: u64, count: usize) -> Result<Vec<LogLine>, Status> {
        let mut lines = Vec::new();
        if count > 0 {
            self.scan(from, LINE_BYTES_MAX, |_, line| {
                lines.push(line);
                if lines.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(lines)
    }

    /// Returns the lines from `from` whose visible text contains `text` in any case. If it stops
    /// before the end of the log, it also returns the line at which to continue.
    pub(super) fn search(
        &self,
        text: &str,
        from: u64,
        limit: usize,
    ) -> Result<(Vec<u64>, Option<u64>), Status> {
        let needle = text.to_lowercase();
        let mut deadline = None;
        let mut matches = Vec::new();
        let mut next_line = None;

        self.scan(from, SEARCHED_LINE_BYTES_MAX, |number, line| {
            // The time to reach `from` does not count, so that every call gets on.
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + SEARCH_TIME_MAX);
            if matches.len() >= limit || number > from && Instant::now() >= deadline {
                next_line = Some(number);
                return ControlFlow::Break(());
            }

            let visible = if line.text.contains('\u{1b}') {
                Sanitiser::default().push(line.text.as_bytes())
            } else {
                line.text
            };
            matches.extend(visible.to_lowercase().contains(&needle).then_some(number));
            ControlFlow::Continue(())
        })?;
        Ok((matches, next_line))
    }

    /// Passes each line from `from` and its number to `visit`, until that breaks.
    fn scan(
        &self,
        from: u64,
        line_bytes_max: usize,
        mut visit: impl FnMut(u64, LogLine) -> ControlFlow<()>,
    ) -> Result<(), Status> {
        if !self.hides_server {
            return self.scan_all(from, line_bytes_max, visit);
        }

        let mut count = 0_u64;
        self.scan_all(0, line_bytes_max, |_, line| {
            count += u64::from(!line.server);
            if line.server || count <= from {
                ControlFlow::Continue(())
            } else {
                visit(count - 1, line)
            }
        })
    }

    fn scan_all(
        &self,
        from: u64,
        line_bytes_max: usize,
        mut visit: impl FnMut(u64, LogLine) -> ControlFlow<()>,
    ) -> Result<(), Status> {
        let mut scan = LineScan { from, number: 0, line: LineAssembler::new(line_bytes_max) };
        for (index, (extent, data)) in self.segments.iter().enumerate() {
            let next_newlines = self.segments.get(index + 1).map(|(next, _)| next.newlines);
            if scan.try_skip(*extent, next_newlines) {
                continue;
            }

            let segment = self.open(data)?;
            let blocks: Vec<_> = segment.block_extents().collect();
            for (index, (offsets, newlines)) in blocks.iter().enumerate() {
                let extent = LogExtent { bytes: offsets.end - offsets.start, newlines: *newlines };
                let next_newlines = blocks.get(index + 1).map(|(_, newlines)| *newlines);
                if scan.try_skip(extent, next_newlines) {
                    continue;
                }
                for record in segment.records_from(offsets.start) {
                    let record = record.map_err(corrupt_segment)?;
                    if scan.read(&record, &mut visit).is_break() {
                        return Ok(());
                    }
                    if record.end() >= offsets.end {
                        break;
                    }
                }
            }
        }

        if !scan.line.is_empty() {
            let _ = visit(scan.number, scan.line.take());
        }
        Ok(())
    }

    fn open(&self, data: &SegmentData) -> Result<Segment, Status> {
        match data {
            SegmentData::Sealed(digest) => {
                Segment::open((self.load)(*digest)?).map_err(corrupt_segment)
            }
            SegmentData::Live(segment) => Ok(segment.clone()),
        }
    }
}

/// A reader's position in a log.
struct LineScan {
    /// The first line that is wanted.
    from: u64,
    /// The number of the current line.
    number: u64,
    line: LineAssembler,
}

impl LineScan {
    /// Passes over `extent` if it need not be read: if it lies before the wanted lines, or in the
    /// middle of an overlong line. Such a line's end is read, for the last state of a progress bar.
    fn try_skip(&mut self, extent: LogExtent, next_newlines: Option<u64>) -> bool {
        let last_line = self.number.saturating_add(extent.newlines);
        if last_line < self.from {
            self.number = last_line;
            return true;
        }

        let is_middle = self.line.is_overlong() && extent.newlines == 0 && next_newlines == Some(0);
        if is_middle {
            self.line.omit(extent.bytes);
        }
        is_middle
    }

    fn read(
        &mut self,
        record: &SegmentRecord,
        visit: &mut impl FnMut(u64, LogLine) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        for piece in record.data.split_inclusive(|byte| *byte == b'\n') {
            let before_newline = piece.strip_suffix(b"\n");
            if self.number >= self.from {
                self.line.push(before_newline.unwrap_or(piece), record);
                if before_newline.is_some() {
                    visit(self.number, self.line.take())?;
                }
            }
            self.number += u64::from(before_newline.is_some());
        }

        if record.dropped_bytes > 0 && self.number >= self.from {
            // Adds no text, but gives a line that is still empty the record's time and stream.
            self.line.push(&[], record);
            self.line.note_dropped(record.dropped_bytes);
        }
        ControlFlow::Continue(())
    }
}

pub(super) fn corrupt_segment(error: SegmentError) -> Status {
    Status::data_loss(error.to_string())
}
