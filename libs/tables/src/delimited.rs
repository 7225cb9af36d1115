//! Reads CSV and TSV files.

use std::io::{self, BufRead, Read};

use csv::{ByteRecord, ReaderBuilder, Terminator};
use runyard_pipeline::ColumnType;

use crate::error::TableError;
use crate::profile::{ColumnChoice, ColumnProfile, TableProfile};
use crate::text::{ROW_BYTES_MAX, is_timestamp};

/// A last row that is appended to every file. The parser lets an unclosed quote swallow the rest of
/// its input, so this row is missing exactly if the file has an unclosed quote.
const END_ROW: &[u8] = b"\0end";

/// The spellings of a null value, as pandas, R, spreadsheets and databases write them.
const NULLS: &[&str] = &["", "NA", "N/A", "n/a", "#N/A", "<NA>", "NULL", "null", "None", "\\N"];

/// Reads a table whose first row names the columns. Without a `delimiter`, that row determines it.
pub(crate) fn read(
    mut text: impl BufRead,
    delimiter: Option<u8>,
    choice: ColumnChoice<'_>,
) -> Result<TableProfile, TableError> {
    let head = text.fill_buf()?;
    let delimiter = delimiter.unwrap_or(detect_delimiter(head));
    // A row must end at the `\n` of a `\r\n`, or the parser's line number is one too low.
    let terminator = if head.contains(&b'\r') && !head.contains(&b'\n') {
        Terminator::CRLF
    } else {
        Terminator::Any(b'\n')
    };

    let input = text.chain(&b"\n"[..]).chain(END_ROW).take(ROW_BYTES_MAX);
    let mut reader = ReaderBuilder::new()
        .delimiter(delimiter)
        .terminator(terminator)
        .has_headers(false)
        .flexible(true)
        .from_reader(input);

    let mut table = TableProfile { is_untyped: true, ..TableProfile::default() };
    let mut record = ByteRecord::new();
    let mut chosen_columns = Vec::new();
    loop {
        let has_record = reader.read_byte_record(&mut record).map_err(io::Error::from)?;
        // The record's own position is before any blank lines.
        let inner_newlines = record.as_slice().iter().filter(|byte| **byte == b'\n').count() as u64;
        let start_line = record.position().map_or(1, csv::Position::line);
        let line = start_line.max(reader.position().line().saturating_sub(inner_newlines + 1));

        if record.len() == 1 && record.as_slice() == END_ROW {
            return Ok(table);
        }
        if !has_record || record.as_slice().ends_with(END_ROW) {
            return Err(TableError::at_line(start_line, "a quote is never closed"));
        }
        if reader.get_ref().limit() == 0 {
            return Err(TableError::at_line(
                start_line,
                "the row exceeds 64 MiB; is a quote unclosed?",
            ));
        }

        reader.get_mut().set_limit(ROW_BYTES_MAX);
        if record.len() == 1 && record.as_slice() == b"\r" {
            continue;
        }

        if table.columns.is_empty() {
            for name in &record {
                let name = String::from_utf8_lossy(name.strip_suffix(b"\r").unwrap_or(name));
                let index = table.add_column(&name)?;
                chosen_columns.extend(choice.includes(&name).then_some(index));
            }
        } else if record.len() == table.columns.len() {
            table.rows += 1;
            for &index in &chosen_columns {
                add_cell(&mut table.columns[index], &String::from_utf8_lossy(&record[index]), line);
            }
        } else if record.len() > 1 || !record.as_slice().trim_ascii().is_empty() {
            let (actual, expected) = (record.len(), table.columns.len());
            let problem = format!(
                "the row has {actual} fields, but the first row has {expected}; the first row must \
                 name the columns, and a value that contains the delimiter must be quoted"
            );
            return Err(TableError::at_line(line, problem));
        }
    }
}

/// Returns the most frequent delimiter outside quotes in the first row. A comma wins a tie.
pub(crate) fn detect_delimiter(head: &[u8]) -> u8 {
    let mut is_quoted = false;
    let unquoted = head.trim_ascii_start().iter().filter(|byte| {
        is_quoted ^= **byte == b'"';
        !is_quoted
    });
    let header: Vec<u8> = unquoted.take_while(|byte| !b"\r\n".contains(byte)).copied().collect();
    let count = |delimiter: &u8| header.iter().filter(|byte| *byte == delimiter).count();
    b"|\t;,".iter().copied().max_by_key(count).unwrap_or(b',')
}

fn add_cell(column: &mut ColumnProfile, cell: &str, line: u64) {
    let cell = cell.trim();
    let number = cell.parse::<f64>().ok();
    if NULLS.contains(&cell) || number.is_some_and(f64::is_nan) {
        return;
    }

    let kind = match number {
        Some(number) => {
            column.extend_range(number, line);
            let is_integer =
                cell.trim_start_matches(['-', '+']).bytes().all(|byte| byte.is_ascii_digit());
            if is_integer { ColumnType::Int } else { ColumnType::Float }
        }
        None if ["true", "false"].iter().any(|word| cell.eq_ignore_ascii_case(word)) => {
            ColumnType::Bool
        }
        None if is_timestamp(cell) => ColumnType::Timestamp,
        None => ColumnType::String,
    };
    column.add_value(kind, line, || cell.to_owned());
}
