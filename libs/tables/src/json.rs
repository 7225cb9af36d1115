//! Reads JSON files: lines, lists of rows, and tables in one object.

mod layouts;
mod rows;

use std::cell::Cell;

use rows::{RowWriter, not_an_object};

use crate::error::TableError;
use crate::file_kind::LeftOutReason;
use crate::input::{Input, Purpose};
use crate::json_value::Json;
use crate::json_value::scan::{self, EntrySpan, SyntaxError};
use crate::output::Output;
use crate::text::Text;

/// A syntax error this close to the end of the window may only be a word that was cut there.
const CUT_WORD_BYTES_MAX: usize = 4096;

/// What a file's name says about its JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JsonName {
    /// `.jsonl` and the like.
    Lines,
    /// `part-….json`, as Spark writes lines, even if there is only one.
    Shard,
    Other,
}

/// Reads a sequence of values. Returns the reason if the file is no table.
pub(crate) fn read(
    input: &Input<'_>,
    name: JsonName,
    output: &mut Output<'_>,
) -> Result<Option<LeftOutReason>, TableError> {
    let ends_inside_value = Cell::new(false);
    match read_text(input, name, output, &ends_inside_value) {
        // Settings may have comments, and must not fail the check of the tables beside them.
        Err(TableError::Malformed { line: Some(_), .. })
            if may_be_other_json(name, input.purpose(), output)
                && output.width() == 0
                && !ends_inside_value.get() =>
        {
            Ok(Some(LeftOutReason::InvalidJson))
        }
        outcome => outcome,
    }
}

/// Returns whether what follows may be something other than rows. A `.json` file beside data often
/// holds settings or the names of labels.
fn may_be_other_json(name: JsonName, purpose: Purpose, output: &Output<'_>) -> bool {
    name == JsonName::Other && purpose != Purpose::Results && output.rows == 0
}

fn read_text(
    input: &Input<'_>,
    name: JsonName,
    output: &mut Output<'_>,
    ends_inside_value: &Cell<bool>,
) -> Result<Option<LeftOutReason>, TableError> {
    let allows_windows_1252 = false;
    let mut reader = Reader {
        text: Text::open(input, allows_windows_1252)?,
        purpose: input.purpose(),
        name,
        entries: Vec::new(),
        rows: RowWriter::new(output),
        ends_inside_value,
    };

    let reason = reader.read_values(output)?;
    output.decompressed_bytes = reader.text.decompressed_bytes();
    Ok(reason)
}

struct Reader<'a> {
    text: Text<'a>,
    purpose: Purpose,
    name: JsonName,
    /// The entries of the value that was scanned last, if it is an object.
    entries: Vec<EntrySpan>,
    rows: RowWriter,
    /// Set with a syntax error, if the text is valid as far as it goes.
    ends_inside_value: &'a Cell<bool>,
}

impl Reader<'_> {
    fn read_values(
        &mut self,
        output: &mut Output<'_>,
    ) -> Result<Option<LeftOutReason>, TableError> {
        let mut is_first = true;
        while let Some(first_byte) = self.skip_whitespace()? {
            let reason = match first_byte {
                b'[' => self.read_list(output)?,
                _ => self.read_value(is_first, output)?,
            };
            if reason.is_some() {
                return Ok(reason);
            }
            is_first = false;
        }
        Ok(None)
    }

    /// Reads a value that is not inside a list: a row, or the whole table.
    fn read_value(
        &mut self,
        is_first: bool,
        output: &mut Output<'_>,
    ) -> Result<Option<LeftOutReason>, TableError> {
        // A line that was cut short is noticed only on a later one.
        let is_line =
            (self.name == JsonName::Lines || !is_first) && self.text.rest().starts_with("{\"");
        let length = match self.scan_value(/* depth */ 0) {
            Err(TableError::RowTooLarge { .. })
                if may_be_other_json(self.name, self.purpose, output) =>
            {
                return Ok(Some(LeftOutReason::JsonTooLarge));
            }
            scanned => scanned?.map_err(|invalid| {
                self.syntax_error(if is_line {
                    SyntaxError { offset: 0, ..invalid }
                } else {
                    invalid
                })
            })?,
        };

        if is_first && self.text.rest().starts_with('{') && self.is_last_value(length)? {
            let object = Json(&self.text.rest()[..length]);
            // In results that are named as lines, this is a row if it has a plain value like an ID.
            let may_be_table = self.name != JsonName::Lines
                || (self.purpose == Purpose::Results
                    && object.entries().all(|(_, value)| value.is_list() || value.is_object()));
            if may_be_table && layouts::read(&self.text, object, self.purpose, output)? {
                self.text.consume(length);
                return Ok(None);
            }
            if self.name == JsonName::Other {
                if is_saved_dataset_state(object) {
                    return Ok(Some(LeftOutReason::Auxiliary));
                }
                output.sink.json_without_table(object)?;
                return Ok(Some(LeftOutReason::JsonWithoutTable));
            }
        }

        self.write_row(length, Some(self.text.line_at(0)), output)
    }

    fn read_list(&mut self, output: &mut Output<'_>) -> Result<Option<LeftOutReason>, TableError> {
        self.text.consume(1);
        let mut has_items = self.skip_whitespace()? != Some(b']');
        while has_items {
            let length =
                self.scan_value(/* depth */ 1)?.map_err(|error| self.syntax_error(error))?;
            // The whole list is often on one line, so the row's number says more.
            let line = None;
            if let Some(reason) = self.write_row(length, line, output)? {
                return Ok(Some(reason));
            }

            match self.skip_whitespace()? {
                Some(b',') => {
                    self.text.consume(1);
                    self.skip_whitespace()?;
                }
                Some(b']') => has_items = false,
                _ => {
                    let rest = self.text.rest().as_bytes();
                    return scan::invalid(rest, 0, "expected `,` or a closing bracket")
                        .map_err(|invalid| self.syntax_error(invalid));
                }
            }
        }

        self.text.consume(1);
        Ok(None)
    }

    /// Delivers and consumes the value that was scanned last.
    fn write_row(
        &mut self,
        length: usize,
        line: Option<u64>,
        output: &mut Output<'_>,
    ) -> Result<Option<LeftOutReason>, TableError> {
        let rest = self.text.rest();
        if !rest.starts_with('{') {
            return if may_be_other_json(self.name, self.purpose, output) {
                Ok(Some(LeftOutReason::JsonWithoutTable))
            } else {
                Err(not_an_object(&self.text, 0))
            };
        }

        output.start_row(line)?;
        self.rows.finish_row(rest, &self.entries, output)?;
        self.text.consume(length);
        Ok(None)
    }

    /// Extends the text until it has the whole of the next value, and returns the value's length.
    fn scan_value(&mut self, depth: usize) -> Result<Result<usize, SyntaxError>, TableError> {
        loop {
            let rest = self.text.rest().as_bytes();
            self.entries.clear();
            let scanned = scan::end_of_value_with_entries(rest, depth, &mut self.entries);

            let may_be_cut = match scanned {
                Ok(length) => length == rest.len(),
                Err(invalid) => invalid.offset + CUT_WORD_BYTES_MAX > rest.len(),
            };
            if !may_be_cut || self.text.is_complete() {
                return Ok(scanned);
            }
            self.text.extend()?;
        }
    }

    /// Consumes whitespace, and returns the next byte.
    fn skip_whitespace(&mut self) -> Result<Option<u8>, TableError> {
        loop {
            let rest = self.text.rest();
            self.text.consume(rest.len() - after_whitespace(rest).len());
            if !self.text.rest().is_empty() || self.text.is_complete() {
                return Ok(self.text.rest().bytes().next());
            }
            self.text.extend()?;
        }
    }

    /// Returns whether only whitespace follows the next `length` bytes.
    fn is_last_value(&mut self, length: usize) -> Result<bool, TableError> {
        while after_whitespace(&self.text.rest()[length..]).is_empty() {
            if self.text.is_complete() {
                return Ok(true);
            }
            self.text.extend()?;
        }
        Ok(false)
    }

    fn syntax_error(&self, invalid: SyntaxError) -> TableError {
        self.ends_inside_value.set(invalid.is_truncated);
        let problem = format!("invalid JSON: {}; write it with a JSON library", invalid.problem);
        self.text.error_at(invalid.offset, problem)
    }
}

/// Recognizes the `state.json` of `save_to_disk`. The name would not do: a table can have it too.
fn is_saved_dataset_state(object: Json<'_>) -> bool {
    ["_data_files", "_fingerprint"].iter().all(|name| object.entries().any(|(key, _)| key == *name))
}

fn after_whitespace(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}
