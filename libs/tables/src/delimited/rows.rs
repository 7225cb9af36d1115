//! One pass over a delimited file, which decides which of its records are rows.

use std::ops::Range;

use super::dialect::read_sample;
use super::header::Header;
use super::irregularities::Irregularities;
use super::records::{Dialect, Record, Records};
use crate::error::TableError;
use crate::input::{Input, Purpose};
use crate::report::Note;
use crate::sink::RowSink;
use crate::text::Text;

const QUOTE_REMEDY: &str =
    "write the file with a CSV library, which escapes quotes, or as JSON lines";

/// The number of empty rows at the end of a dataset's file that pass for an editor's leftovers.
const TRAILING_EMPTY_ROWS_MAX: u64 = 10;

/// The rows of a file, after its header.
pub(super) struct Rows<'a> {
    pub(super) header: Header,
    /// Whether uneven rows, a second header and stray quotes are refused.
    pub(super) is_strict: bool,
    /// The number of rows after which the pass ends.
    pub(super) rows_max: u64,
    text: Text<'a>,
    dialect: Dialect,
    purpose: Purpose,
    irregularities: Irregularities,
    /// The number of empty rows since the last other row, and the line of the first.
    pending_empty_rows: (u64, u64),
}

pub(super) struct PassSummary {
    pub(super) notes: Vec<Note>,
    /// The line of the first quoted cell that seems to enclose rows of several columns.
    pub(super) joined_at: Option<u64>,
    pub(super) decompressed_bytes: u64,
}

pub(super) fn open_text<'a>(input: &Input<'a>) -> Result<Text<'a>, TableError> {
    let allows_windows_1252 = input.purpose() != Purpose::Results;
    Text::open(input, allows_windows_1252)
}

impl<'a> Rows<'a> {
    /// Reads the header. Returns `None` if the file has none.
    pub(super) fn open(
        input: &Input<'a>,
        dialect: Dialect,
        sink: &dyn RowSink,
    ) -> Result<Option<Self>, TableError> {
        let mut text = open_text(input)?;
        read_sample(&mut text)?;
        text.consume(dialect.header_offset);

        let mut record = Record::default();
        while record.is_blank() {
            if !read_record(&mut text, dialect, &mut record)? {
                return Ok(None);
            }
            text.consume(record.span.end);
        }

        let mut irregularities = Irregularities::default();
        irregularities.is_from_csv_library = record.starts_with_quote;
        Ok(Some(Self {
            header: Header::new(&record, Records::new(text.rest(), dialect), sink),
            is_strict: input.purpose() != Purpose::Preview,
            rows_max: u64::MAX,
            text,
            dialect,
            purpose: input.purpose(),
            irregularities,
            pending_empty_rows: (0, 0),
        }))
    }

    /// Calls `visit` with each row and its line.
    pub(super) fn for_each(
        mut self,
        mut visit: impl FnMut(u64, &Record) -> Result<(), TableError>,
    ) -> Result<PassSummary, TableError> {
        let empty_row = Record::empty(self.header.width());
        let mut record = Record::default();
        let mut rows = 0;
        let mut lacks_last_cells = self.header.has_row_names;
        while rows < self.rows_max && read_record(&mut self.text, self.dialect, &mut record)? {
            self.count_blank_lines(record.span.start);
            let line = self.text.line_at(record.span.start);

            if self.is_row(&record, line)? {
                self.take_empty_lines().try_for_each(|line| visit(line, &empty_row))?;
                visit(line, &record)?;

                rows += 1;
                lacks_last_cells = lacks_last_cells
                    && record.texts().last().is_some_and(|text| text.trim().is_empty());
            }
            if record.spans_lines {
                self.text.consume(record.span.end);
            } else {
                self.text.consume_into_line(record.span.end, line);
            }
        }

        if lacks_last_cells && self.is_strict {
            return Err(TableError::in_file(
                "every row has one more cell than the header, and ends with a delimiter; remove \
                 that delimiter, or name every column",
            ));
        }

        if rows < self.rows_max {
            self.count_blank_lines(self.text.rest().len());
        }
        if self.pending_empty_rows.0 > TRAILING_EMPTY_ROWS_MAX {
            self.take_empty_lines().try_for_each(|line| visit(line, &empty_row))?;
        }
        self.finish()
    }

    fn take_empty_lines(&mut self) -> Range<u64> {
        let (count, first_line) = std::mem::take(&mut self.pending_empty_rows);
        first_line..first_line + count
    }

    fn finish(mut self) -> Result<PassSummary, TableError> {
        self.irregularities.empty_rows += self.pending_empty_rows.0;

        let joined_at = self.irregularities.probably_joined_at.filter(|_| self.header.width() > 1);
        let mut notes = self.irregularities.into_notes()?;
        if let Some(line) = self.text.windows_1252_line {
            let text = "the text is not UTF-8, and is read as Windows-1252 (Latin-1)".to_owned();
            notes.push(Note { line: Some(line), text });
        }
        Ok(PassSummary { notes, joined_at, decompressed_bytes: self.text.decompressed_bytes() })
    }

    /// Returns whether a blank line stands for an empty cell.
    fn has_one_column(&self) -> bool {
        self.header.width() == 1 && self.purpose != Purpose::Results
    }

    /// Counts the blank lines in the next `length` bytes, which follow the text of a record.
    fn count_blank_lines(&mut self, length: usize) {
        if !self.has_one_column() {
            return;
        }

        // Python's `csv` module ends a line with CR CR LF if its file translates line ends.
        let gap = &self.text.rest()[..length];
        let line_ends = gap.matches(if gap.contains('\n') { '\n' } else { '\r' }).count();
        self.add_empty_rows(line_ends.saturating_sub(1) as u64, self.text.line_at(0) + 1);
    }

    fn add_empty_rows(&mut self, count: u64, line: u64) {
        match &mut self.pending_empty_rows {
            _ if self.purpose == Purpose::Results => self.irregularities.empty_rows += count,
            pending @ (0, _) => *pending = (count, line),
            (pending_count, _) => *pending_count += count,
        }
    }

    fn is_row(&mut self, record: &Record, line: u64) -> Result<bool, TableError> {
        let is_even = record.len() == self.header.width();
        // pandas writes a null as `""` if its row has no other cell.
        if record.is_blank() && !(self.has_one_column() && record.starts_with_quote) {
            if is_even && (record.len() > 1 || self.has_one_column()) {
                self.add_empty_rows(1, line);
            }
            return Ok(false);
        }

        // The only column's name may well be one of its values.
        if !self.has_one_column() && self.header.is_repeated_by(record) {
            // The program that loads a dataset reads it as a row, and then every column as text.
            if self.purpose != Purpose::Results {
                self.irregularities.header_as_row_at.get_or_insert(line);
                return Ok(true);
            }
            self.irregularities.repeated_headers += 1;
            return Ok(false);
        }
        if !self.is_strict {
            return Ok(true);
        }

        if self.header.resembles(record) {
            return Err(TableError::at_line(
                line,
                "a second header differs from the first; list the files separately instead of \
                 concatenating them",
            ));
        }
        if !is_even {
            return Err(TableError::at_line(line, describe_uneven_row(record, &self.header)));
        }

        let source = &self.text.rest()[record.span.clone()];
        self.irregularities.inspect_quotes(record, source, line, self.dialect.delimiter);
        Ok(true)
    }
}

/// Reads the record at the start of the rest, without consuming it. Returns false at the end.
fn read_record(
    text: &mut Text<'_>,
    dialect: Dialect,
    record: &mut Record,
) -> Result<bool, TableError> {
    loop {
        let mut records = Records::new(text.rest(), dialect);
        let outcome = records.read(record);
        if records.is_at_end() && !text.is_complete() {
            text.extend()?;
            continue;
        }

        return outcome.map_err(|quote| {
            let problem = format!("a quote opens here and {}; {QUOTE_REMEDY}", quote.problem);
            text.error_at(quote.offset, problem)
        });
    }
}

fn describe_uneven_row(record: &Record, header: &Header) -> String {
    let header_width = header.names.len();
    let first_row_note = if header.has_row_names {
        format!(" and the first row {} cells", header_width + 1)
    } else {
        String::new()
    };
    let remedy = match (record.spans_lines, record.len() > header_width || header.has_row_names) {
        (true, _) => "a quote on this line joins it with the next ones",
        (false, true) if header_width == 1 => {
            "remove any title above the header, and quote cells that contain the delimiter"
        }
        (false, true) => "name every column, and quote cells that contain the delimiter",
        (false, false) => "write every cell, and quote those that contain line breaks",
    };

    format!(
        "the row has {} cells, but the header has {header_width} columns{first_row_note}; {remedy}",
        record.len()
    )
}
