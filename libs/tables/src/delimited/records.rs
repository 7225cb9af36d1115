//! Splits delimited text into records, and notices quotes that do not follow CSV's rules.
//!
//! `csv-core` is slower, and reports neither a stray quote nor whether a cell was quoted.

use std::ops::Range;

use crate::cell::{Cell, CellKind};

/// How a file separates and quotes its cells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dialect {
    /// An ASCII character.
    pub(super) delimiter: u8,
    /// If false, a quote is a character like any other.
    pub(super) quoting: bool,
    /// Whether a space follows each delimiter, so that an opening quote can come after spaces.
    pub(super) has_spaces: bool,
    /// The length of the text before the header: a title, or a line that names the delimiter.
    pub(super) header_offset: usize,
}

impl Dialect {
    pub(super) fn new(delimiter: u8) -> Self {
        Self { delimiter, quoting: true, has_spaces: false, header_offset: 0 }
    }
}

/// One record's cells. The buffers are reused for the next record.
#[derive(Debug, Default)]
pub(super) struct Record {
    text: String,
    /// Where each cell ends in `text`, which has one byte between two cells.
    ends: Vec<(usize, CellKind)>,
    /// The record's position in the text.
    pub(super) span: Range<usize>,
    pub(super) starts_with_quote: bool,
    /// Whether a quoted cell contains a line break.
    pub(super) spans_lines: bool,
    /// Whether a cell has a doubled quote or a quoted delimiter, as only a CSV library writes them.
    pub(super) has_escapes: bool,
}

impl Record {
    /// Returns a record of empty cells.
    pub(super) fn empty(width: usize) -> Self {
        let ends = (0..width).map(|end| (end, CellKind::Unquoted)).collect();
        Self { text: " ".repeat(width), ends, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(super) fn cells(&self) -> impl Iterator<Item = Cell<'_>> + Clone {
        self.ends.iter().scan(0, |start, (end, kind)| {
            Some(Cell::new(*kind, &self.text[std::mem::replace(start, *end + 1)..*end]))
        })
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &str> + Clone {
        self.cells().map(|cell| cell.text)
    }

    pub(super) fn is_blank(&self) -> bool {
        let surplus = &self.text[self.ends.last().map_or(0, |(end, _)| *end)..];
        self.texts().chain([surplus]).all(|text| text.trim_start().is_empty())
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
    text: &'a str,
    position: usize,
    pub(super) dialect: Dialect,
}

impl<'a> Records<'a> {
    /// The number of cells after which a record's further cells are joined, to bound its memory.
    const CELLS_MAX: usize = 1 << 20;

    pub(super) fn new(text: &'a str, dialect: Dialect) -> Self {
        Self { text, position: 0, dialect }
    }

    /// Returns whether the last read reached the end, so that more text could change it.
    pub(super) fn is_at_end(&self) -> bool {
        self.position == self.text.len()
    }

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

        if self.read_unquoted_line(record) {
            return Ok(true);
        }

        let bytes = self.text.as_bytes();
        loop {
            let mut kind = CellKind::Unquoted;
            if let Some(quote) = self.opening_quote() {
                self.position = quote;
                self.read_quoted(record)?;
                kind = CellKind::Quoted;
            }
            let end = self.end_of_cell();
            record.text.push_str(&self.text[self.position..end]);
            if record.ends.len() < Self::CELLS_MAX {
                record.ends.push((record.text.len(), kind));
            }

            if bytes.get(end) != Some(&self.dialect.delimiter) {
                self.position = end;
                record.span.end = end;
                return Ok(true);
            }
            record.text.push(' ');
            self.position = end + 1;
        }
    }

    /// Reads the next line at once, which is faster than cell by cell. Returns false if it has a quote.
    fn read_unquoted_line(&mut self, record: &mut Record) -> bool {
        let rest = &self.text[self.position..];
        let length = memchr::memchr3(b'\n', b'\r', b'"', rest.as_bytes()).unwrap_or(rest.len());
        if rest[length..].starts_with('"') || length >= Self::CELLS_MAX {
            return false;
        }

        record.text.push_str(&rest[..length]);
        for_each_position(record.text.as_bytes(), self.dialect.delimiter, |end| {
            record.ends.push((end, CellKind::Unquoted))
        });
        record.ends.push((length, CellKind::Unquoted));
        self.position += length;
        record.span.end = self.position;
        true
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

    /// Returns the position of the quote with which the next cell starts, if it has one.
    fn opening_quote(&self) -> Option<usize> {
        let bytes = self.text.as_bytes();
        let mut start = self.position;
        while self.dialect.has_spaces && bytes.get(start) == Some(&b' ') {
            start += 1;
        }
        (self.dialect.quoting && bytes.get(start) == Some(&b'"')).then_some(start)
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
            let Some(length) = memchr::memchr(b'"', rest.as_bytes()) else {
                self.position = self.text.len();
                return Err(BadQuote { offset, problem: "is never closed" });
            };
            record.text.push_str(&rest[..length]);
            self.position += length + 2;
            if !self.text[self.position..].starts_with('"') {
                break;
            }
            record.text.push('"');
            has_doubled_quote = true;
        }

        let cell = &record.text.as_bytes()[start..];
        let spans_lines = memchr::memchr2(b'\n', b'\r', cell).is_some();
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

/// Finds `needle` eight bytes at a time. Cells are too short to repay a call of `memchr` each.
fn for_each_position(bytes: &[u8], needle: u8, mut visit: impl FnMut(usize)) {
    const LOW_BITS: u64 = u64::from_le_bytes([0x7f; 8]);

    let (words, tail) = bytes.as_chunks::<8>();
    let last = tail
        .iter()
        .rfold(u64::from_le_bytes([!needle; 8]), |word, byte| (word << 8) | u64::from(*byte));
    for (index, word) in words.iter().copied().map(u64::from_le_bytes).chain([last]).enumerate() {
        let difference = word ^ u64::from_le_bytes([needle; 8]);
        // The top bit of each byte that is 0 in `difference`.
        let mut matches = !(((difference & LOW_BITS) + LOW_BITS) | difference | LOW_BITS);
        while matches != 0 {
            visit(8 * index + matches.trailing_zeros() as usize / 8);
            matches &= matches - 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delimiter_is_found_at_every_position_beside_every_other_byte() {
        for (other, length) in (0..=u8::MAX).flat_map(|other| (0..18).map(move |n| (other, n))) {
            let bytes =
                Vec::from_iter([b',', other, other].into_iter().cycle().skip(length).take(length));
            let mut found = Vec::new();
            for_each_position(&bytes, b',', |position| found.push(position));
            assert!((0..length).filter(|index| bytes[*index] == b',').eq(found), "{bytes:?}");
        }
    }
}
