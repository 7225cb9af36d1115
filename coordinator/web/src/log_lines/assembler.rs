//! Builds one line of a log from the pieces in which it was written.

use runyard_blobs::segment::SegmentRecord;
use runyard_text::SERVER_PREFIX;
use runyard_types::ByteSize;
use serde::Serialize;

/// A line without its newline. The text keeps its escape sequences.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct LogLine {
    pub(super) text: String,
    /// When its text began, and on which stream.
    pub(super) at_ms: u64,
    pub(super) stderr: bool,
    /// Whether the stage's `server:` wrote it.
    pub(super) server: bool,
}

impl AsRef<str> for LogLine {
    fn as_ref(&self) -> &str {
        &self.text
    }
}

/// The line that is being read. A carriage return restarts its text, so that a progress bar shows
/// its last state.
#[derive(Debug, Default)]
pub(super) struct LineAssembler {
    bytes_max: usize,
    text: Vec<u8>,
    /// The `at_ms` and `stderr` of the record in which `text` began.
    origin: Option<(u64, bool)>,
    /// The length of the line so far, including what was overwritten.
    length: u64,
    /// The bytes after `text` that are not shown.
    omitted: u64,
    /// The bytes that never reached the log.
    dropped: u64,
    is_after_carriage_return: bool,
}

/// Marks the place where a log lacks output, because of a quota or a lost disk.
pub(super) fn dropped_mark(bytes: u64) -> String {
    format!(" [… {} of log output dropped]", ByteSize(bytes))
}

impl LineAssembler {
    /// Creates an assembler that cuts lines after `bytes_max` bytes.
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Adds a part of `record` that has no newline.
    pub(super) fn push(&mut self, data: &[u8], record: &SegmentRecord) {
        self.length += data.len() as u64;
        let end = data.iter().rposition(|byte| *byte != b'\r').map_or(0, |index| index + 1);
        let mut visible = &data[..end];
        if visible.contains(&b'\r') {
            visible = visible.rsplit(|byte| *byte == b'\r').next().unwrap_or_default();
            self.is_after_carriage_return = true;
        }
        if self.is_after_carriage_return && !visible.is_empty() {
            self.text.clear();
            self.origin = None;
            self.omitted = 0;
            self.is_after_carriage_return = false;
        }

        self.origin.get_or_insert((record.at_ms, record.stderr));
        let capacity = if self.omitted > 0 { 0 } else { self.bytes_max - self.text.len() };
        let (fitting, excess) = visible.split_at(capacity.min(visible.len()));
        self.text.extend_from_slice(fitting);
        self.omitted = self.omitted.saturating_add(excess.len() as u64);
        self.is_after_carriage_return |= end < data.len();
    }

    /// Records bytes of this line that the reader passed over.
    pub(super) fn omit(&mut self, bytes: u64) {
        self.omitted = self.omitted.saturating_add(bytes);
    }

    /// Records bytes that the log lacks at this point.
    pub(super) fn note_dropped(&mut self, bytes: u64) {
        self.dropped = self.dropped.saturating_add(bytes);
    }

    /// Returns whether the line is already longer than can be shown.
    pub(super) fn is_overlong(&self) -> bool {
        self.length > self.bytes_max as u64
    }

    pub(super) fn is_empty(&self) -> bool {
        self.length == 0 && self.dropped == 0
    }

    /// Ends the line and starts the next.
    pub(super) fn take(&mut self) -> LogLine {
        let line = std::mem::replace(self, Self::new(self.bytes_max));
        let mut text = String::from_utf8_lossy(&line.text).into_owned();
        if line.omitted > 0 {
            // The cut may have split a character.
            text.truncate(text.trim_end_matches(char::REPLACEMENT_CHARACTER).len());
            text += &format!(" [… {} more in this line]", ByteSize(line.omitted));
        }
        if line.dropped > 0 {
            text += &dropped_mark(line.dropped);
        }

        let (at_ms, stderr) = line.origin.unwrap_or_default();
        LogLine { server: text.starts_with(SERVER_PREFIX), text, at_ms, stderr }
    }
}
