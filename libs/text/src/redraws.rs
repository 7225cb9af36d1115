//! Reduces the end of a log to what a terminal would show, so that a progress bar appears once, in
//! its last state.
//!
//! Unlike a terminal, a redraw replaces a whole line, and only erasing removes a finished line of
//! ordinary text. A bar that is redrawn in the middle of a traceback therefore hides none of it.

use std::collections::VecDeque;

/// Lines kept beyond those requested, because the last ones may turn out to be erased bars.
const SPARE_LINES: usize = 32;
/// The longest escape sequence that is interpreted, in bytes.
const SEQUENCE_BYTES_MAX: usize = 16;
const ESCAPE: u8 = 0x1b;

/// A line in its last state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScreenLine<T> {
    /// Ends in a newline, unless it is the unfinished last line. Not sanitised.
    pub bytes: Vec<u8>,
    /// The tag of the chunk that began this state.
    pub tag: T,
}

#[derive(Debug, Default)]
struct Row<T> {
    line: ScreenLine<T>,
    /// Whether it was drawn after a carriage return, or erased.
    is_bar: bool,
    is_finished: bool,
}

impl<T> Row<T> {
    fn is_blank(&self) -> bool {
        self.line.bytes.iter().all(u8::is_ascii_whitespace)
    }
}

/// The last lines of a log with carriage returns, cursor movements and erasures applied. Chunks may
/// be split anywhere, and each carries a tag, such as its time.
#[derive(Debug)]
pub struct TailScreen<T> {
    lines_max: usize,
    line_bytes_max: usize,
    /// Never empty.
    rows: VecDeque<Row<T>>,
    cursor: usize,
    /// Whether the cursor went to the start of its row since the last text.
    has_returned: bool,
    /// Whether the cursor went to an existing row since the last text.
    has_moved: bool,
    /// An escape sequence that is not complete yet.
    sequence: Vec<u8>,
    has_redraws: bool,
}

impl<T: Clone + Default> TailScreen<T> {
    /// Creates a screen for the last `lines_max` lines. Of a line that is longer than
    /// `line_bytes_max`, at least that many bytes of its end are kept.
    pub fn new(lines_max: usize, line_bytes_max: usize) -> Self {
        Self {
            lines_max,
            line_bytes_max,
            rows: VecDeque::from([Row::default()]),
            cursor: 0,
            has_returned: false,
            has_moved: false,
            sequence: Vec::new(),
            has_redraws: false,
        }
    }

    /// Returns whether anything was redrawn. A CRLF line end is no redraw.
    pub fn has_redraws(&self) -> bool {
        self.has_redraws
    }

    /// Applies the next chunk of the log.
    pub fn push(&mut self, mut bytes: &[u8], tag: &T) {
        let is_control = |byte: &u8| matches!(*byte, b'\r' | b'\n' | ESCAPE);
        while let Some(first) = bytes.first() {
            let mut consumed = 1;
            if is_control(first) {
                self.sequence.clear();
            }
            match *first {
                b'\r' => self.has_returned = true,
                b'\n' => self.line_feed(tag),
                byte if byte == ESCAPE || !self.sequence.is_empty() => self.escape(byte, tag),
                _ => {
                    consumed = bytes.iter().position(is_control).unwrap_or(bytes.len());
                    self.write(&bytes[..consumed], tag);
                }
            }
            bytes = &bytes[consumed..];
        }
    }

    /// Returns the last lines, without erased bars.
    pub fn finish(mut self) -> Vec<ScreenLine<T>> {
        self.rows.retain(|row| !row.is_blank() || row.is_finished && !row.is_bar);
        let count = self.rows.len();
        let rows = self.rows.into_iter().enumerate().skip(count.saturating_sub(self.lines_max));
        rows.map(|(index, mut row)| {
            if row.is_finished || index + 1 < count {
                row.line.bytes.push(b'\n');
            }
            row.line
        })
        .collect()
    }

    fn line_feed(&mut self, tag: &T) {
        self.rows[self.cursor].is_finished = true;
        self.has_returned = false;
        self.has_moved = self.cursor + 1 < self.rows.len();
        if self.has_moved {
            self.cursor += 1;
        } else {
            self.add_row(tag);
        }
    }

    fn add_row(&mut self, tag: &T) {
        let line = ScreenLine { bytes: Vec::new(), tag: tag.clone() };
        self.rows.push_back(Row { line, is_bar: false, is_finished: false });
        if self.rows.len() > self.lines_max.saturating_add(SPARE_LINES) {
            self.rows.pop_front();
        }
        self.cursor = self.rows.len() - 1;
    }

    fn write(&mut self, text: &[u8], tag: &T) {
        if self.has_returned || self.has_moved {
            let row = &self.rows[self.cursor];
            let is_redraw = self.has_returned && (row.is_bar || !row.is_finished);
            if !is_redraw && !row.is_blank() {
                self.cursor = self.rows.len() - 1;
                if !self.rows[self.cursor].is_blank() {
                    self.add_row(tag);
                }
            }

            self.erase();
            self.rows[self.cursor].is_bar = self.has_returned;
            self.has_returned = false;
            self.has_moved = false;
        }

        let line = &mut self.rows[self.cursor].line;
        if line.bytes.is_empty() {
            line.tag = tag.clone();
        }
        line.bytes.extend_from_slice(text);
        if line.bytes.len() / 2 > self.line_bytes_max {
            line.bytes.drain(..line.bytes.len() - self.line_bytes_max);
        }
    }

    fn erase(&mut self) {
        let row = &mut self.rows[self.cursor];
        row.line.bytes.clear();
        row.is_bar = true;
        row.is_finished = false;
        self.has_redraws = true;
    }

    /// Collects a control sequence and applies it. Colours and unknown sequences remain as text.
    fn escape(&mut self, byte: u8, tag: &T) {
        self.sequence.push(byte);
        let is_incomplete = match self.sequence.len() {
            1 => true,
            2 => byte == b'[',
            length => length < SEQUENCE_BYTES_MAX && !(b'@'..=b'~').contains(&byte),
        };
        if is_incomplete {
            return;
        }

        let sequence = std::mem::take(&mut self.sequence);
        let [ESCAPE, b'[', digits @ .., command] = sequence.as_slice() else {
            return self.write(&sequence, tag);
        };
        let argument = std::str::from_utf8(digits).ok().and_then(|text| text.parse().ok());
        let argument: usize = argument.unwrap_or(0);

        match *command {
            b'A' | b'F' => {
                self.cursor = self.cursor.saturating_sub(argument.max(1));
                self.has_moved = true;
                self.has_redraws = true;
                self.has_returned |= *command == b'F';
            }
            b'B' => {
                self.cursor = self.cursor.saturating_add(argument.max(1)).min(self.rows.len() - 1);
                self.has_moved = true;
            }
            b'G' if argument <= 1 => self.has_returned = true,
            b'K' if argument == 2 || self.has_returned => self.erase(),
            // A final colour reset or "show cursor" must not count as a redraw with no text.
            b'm' | b'h' | b'l' if self.has_returned || self.has_moved => {}
            _ => self.write(&sequence, tag),
        }
    }
}

#[cfg(test)]
mod tests;
