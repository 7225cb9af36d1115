//! Splits delimited text into records, and notices quotes that do not follow CSV's rules.

use std::ops::Range;

/// How a file separates and quotes its cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dialect {
    /// An ASCII character.
    pub(super) delimiter: u8,
    /// If false, a quote is a character like any other.
    pub(super) quoting: bool,
}

/// One record's cells. The buffers are reused for the next record.
#[derive(Debug, Default)]
pub(super) struct Record {
    text: String,
    /// Where each cell ends in `text`, which holds the cells without delimiters.
    ends: Vec<usize>,
    /// The record's position in the file.
    pub(super) span: Range<usize>,
    pub(super) starts_with_quote: bool,
    /// Whether a quoted cell contains a line break.
    pub(super) spans_lines: bool,
    /// Whether a cell has a doubled quote or a quoted delimiter, as only a CSV library writes them.
    pub(super) has_escapes: bool,
}

impl Record {
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = &str> + Clone {
        self.ends
            .iter()
            .scan(0, |start, end| Some(&self.text[std::mem::replace(start, *end)..*end]))
    }

    pub(super) fn is_blank(&self) -> bool {
        self.text.trim_start().is_empty()
    }
}

/// A quote that leaves the end of its cell unknown.
#[derive(Debug, Clone, Copy)]
pub(super) struct BadQuote {
    /// The position of the opening quote.
    pub(super) offset: usize,
    pub(super) problem: &'static str,
}

/// A cursor over the records of a text.
#[derive(Debug, Clone)]
pub(super) struct Records<'a> {
    pub(super) text: &'a str,
    pub(super) position: usize,
    pub(super) dialect: Dialect,
}

impl Records<'_> {
    /// The number of cells after which a record's further cells are joined, to bound its memory.
    const CELLS_MAX: usize = 1 << 20;

    /// Reads the next record, which may be blank. Returns false at the end of the text.
    pub(super) fn read(&mut self, record: &mut Record) -> Result<bool, BadQuote> {
        let rest = self.text[self.position..].trim_start_matches(['\r', '\n', '\u{feff}']);
        self.position = self.text.len() - rest.len();
        if rest.is_empty() {
            return Ok(false);
        }

        record.text.clear();
        record.ends.clear();
        record.span.start = self.position;
        record.starts_with_quote = rest.starts_with('"');
        record.spans_lines = false;
        record.has_escapes = false;

        let bytes = self.text.as_bytes();
        loop {
            if self.dialect.quoting && bytes.get(self.position) == Some(&b'"') {
                self.read_quoted(record)?;
            }
            let end = self.end_of_cell();
            record.text.push_str(&self.text[self.position..end]);
            if record.ends.len() < Self::CELLS_MAX {
                record.ends.push(record.text.len());
            }

            if bytes.get(end) != Some(&self.dialect.delimiter) {
                self.position = end;
                record.span.end = end;
                return Ok(true);
            }
            self.position = end + 1;
        }
    }

    /// Reads the next record that is not blank.
    pub(super) fn read_non_blank(&mut self, record: &mut Record) -> Result<bool, BadQuote> {
        while self.read(record)? {
            if !record.is_blank() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn end_of_cell(&self) -> usize {
        let rest = &self.text.as_bytes()[self.position..];
        let ends_cell =
            |byte: &u8| *byte == self.dialect.delimiter || matches!(byte, b'\n' | b'\r');
        self.position + rest.iter().position(ends_cell).unwrap_or(rest.len())
    }

    fn read_quoted(&mut self, record: &mut Record) -> Result<(), BadQuote> {
        let offset = self.position;
        let start = record.text.len();
        let mut has_doubled_quote = false;
        loop {
            let rest = &self.text[self.position + 1..];
            let length = rest.find('"').ok_or(BadQuote { offset, problem: "is never closed" })?;
            record.text.push_str(&rest[..length]);
            self.position += length + 2;
            if !self.text[self.position..].starts_with('"') {
                break;
            }
            record.text.push('"');
            has_doubled_quote = true;
        }

        let cell = &record.text.as_bytes()[start..];
        let spans_lines = cell.contains(&b'\n') || cell.contains(&b'\r');
        let is_followed_by_text = !self.text[self.position..self.end_of_cell()].trim().is_empty();
        if is_followed_by_text && spans_lines {
            return Err(BadQuote {
                offset,
                problem: "is closed in the middle of a later line's cell",
            });
        }
        // Tab-separated files are often written without quoting, and must then keep their quotes.
        if is_followed_by_text && self.dialect.delimiter == b'\t' {
            return Err(BadQuote { offset, problem: "is closed in the middle of its cell" });
        }

        record.spans_lines |= spans_lines;
        record.has_escapes |= !is_followed_by_text
            && (has_doubled_quote || (!spans_lines && cell.contains(&self.dialect.delimiter)));
        Ok(())
    }
}
