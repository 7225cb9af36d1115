//! What is unusual about the lines of a delimited file.

use super::records::Record;
use crate::error::TableError;
use crate::report::Note;

pub(super) const QUOTE_REMEDY: &str =
    "write the file with a CSV library, which escapes quotes, or as JSON lines";

#[derive(Debug, Default)]
pub(super) struct Irregularities {
    pub(super) repeated_headers: u64,
    /// The line of the first repeated header that was not skipped.
    pub(super) header_as_row_at: Option<u64>,
    pub(super) empty_rows: u64,
    pub(super) is_from_csv_library: bool,
    /// The line of the first record that stray quotes may have joined from several rows: each of
    /// its lines, or two if they are tab-separated, has as many cells as a row.
    possibly_joined_at: Option<u64>,
    /// The line of the first such record that is also tab-separated or has a numeric column.
    pub(super) probably_joined_at: Option<u64>,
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
        self.is_from_csv_library |= record.has_escapes;
        if !record.spans_lines || self.probably_joined_at.is_some() {
            return;
        }

        let lines = source.split(['\r', '\n']).filter(|line| !line.trim().is_empty());
        let rows = lines.map(|line| line.split(char::from(delimiter)));
        let mut is_full = rows.clone().map(|cells| cells.count() == record.len());
        // Text rarely has tabs, so two full lines suffice, whatever lies between them.
        let has_tabbed_rows = delimiter == b'\t' && is_full.clone().filter(|it| *it).count() > 1;
        if !has_tabbed_rows && is_full.any(|it| !it) {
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
        }
    }

    /// Fails if stray quotes have swallowed rows.
    pub(super) fn into_notes(self) -> Result<Vec<Note>, TableError> {
        let suspect_line = match (self.is_from_csv_library, self.probably_joined_at) {
            (false, Some(line)) => {
                let problem = format!(
                    "a quote opens here and encloses lines that look like rows; {QUOTE_REMEDY}"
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
