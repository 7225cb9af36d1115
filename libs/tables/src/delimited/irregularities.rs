//! What is unusual about the lines of a delimited file.

use super::records::Record;
use crate::error::{TableError, quote_cell};
use crate::report::Note;

#[derive(Debug, Default)]
pub(super) struct Irregularities {
    pub(super) repeated_headers: u64,
    /// The line of the first repeated header that was not skipped.
    pub(super) header_as_row_at: Option<u64>,
    pub(super) empty_rows: u64,
    pub(super) is_from_csv_library: bool,
    /// The line of the first record that stray quotes may have joined from several rows.
    possibly_joined_at: Option<u64>,
    /// The line of the first such record that is also tab-separated or has a numeric column.
    pub(super) probably_joined_at: Option<u64>,
    /// That record's first line, quoted for a message.
    joined_text: String,
}

impl Irregularities {
    /// Two stray quotes on different lines are valid CSV, but turn the rows between them into text.
    /// `source` is the record as it was written.
    pub(super) fn inspect_quotes(
        &mut self,
        record: &Record,
        source: &str,
        line: u64,
        delimiter: u8,
    ) {
        let is_tabbed = delimiter == b'\t' && record.len() > 1;
        // Common Voice's TSV quotes nothing, yet has lines that look escaped.
        self.is_from_csv_library |= record.has_escapes && (record.spans_lines || !is_tabbed);
        if !record.spans_lines {
            return;
        }

        let lines = source.split(['\r', '\n']).filter(|line| !line.trim().is_empty());
        let rows = lines.clone().map(|line| line.split(char::from(delimiter)));
        let mut widths = rows.clone().map(Iterator::count);
        let looks_like_rows = if is_tabbed {
            // Text rarely has tabs, so one whole row suffices, however uneven the other lines are.
            record.texts().any(|text| text.contains('\t'))
                && widths.skip(1).any(|width| width >= record.len())
        } else {
            widths.all(|width| width == record.len())
        };
        // A cell of several lines that cannot be rows shows that the TSV's quotes are meant.
        self.is_from_csv_library |= is_tabbed && !looks_like_rows;
        if !looks_like_rows || self.probably_joined_at.is_some() {
            return;
        }

        let mut is_numeric = vec![true; record.len()];
        for cells in rows {
            for (is_numeric, cell) in is_numeric.iter_mut().zip(cells) {
                *is_numeric &= cell.trim().parse::<f64>().is_ok();
            }
        }

        self.possibly_joined_at.get_or_insert(line);
        if delimiter == b'\t' || is_numeric.contains(&true) {
            self.probably_joined_at = Some(line);
            self.joined_text = lines.take(1).map(quote_cell).collect();
        }
    }

    /// Fails if stray quotes have swallowed rows.
    pub(super) fn into_notes(self) -> Result<Vec<Note>, TableError> {
        let suspect_line = match (self.is_from_csv_library, self.probably_joined_at) {
            (false, Some(line)) => {
                let problem = format!(
                    "a quote opens here and encloses lines that look like rows, from {} on; write \
                     the file with a CSV library and quote every cell, or as JSON lines",
                    self.joined_text
                );
                return Err(TableError::at_line(line, problem));
            }
            (false, None) => self.possibly_joined_at,
            (true, probable) => probable,
        };

        let mut notes = Vec::new();
        if suspect_line.is_some() {
            let text =
                "a quoted cell contains lines that look like rows; they are read as its text";
            notes.push(Note { line: suspect_line, text: text.to_owned() });
        }
        if self.header_as_row_at.is_some() {
            let text = "the header is repeated, and counts as a row; do not concatenate files";
            notes.push(Note { line: self.header_as_row_at, text: text.to_owned() });
        }
        for (count, noun) in
            [(self.repeated_headers, "repeated header"), (self.empty_rows, "empty row")]
        {
            if count > 0 {
                let plural = if count == 1 { "" } else { "s" };
                notes.push(Note { line: None, text: format!("skipped {count} {noun}{plural}") });
            }
        }
        Ok(notes)
    }
}
