//! Reads the first rows of a table as text.

use std::io::{self, BufRead};
use std::sync::Arc;

use csv::{ByteRecord, ReaderBuilder};
use serde_json::Value;

use crate::delimited::detect_delimiter;
use crate::error::TableError;
use crate::format::TableFormat;
use crate::json_lines::{SpecialFloats, parse_row};
use crate::table_bytes::{TableBytes, TableCursor};
use crate::table_preview::{COLUMNS_MAX, ROWS_MAX, TablePreview};
use crate::{parquet_preview, text};

/// How much of a text file is read, after decompression.
const TEXT_BYTES_MAX: u64 = 16 << 20;

const SPECIAL_FLOATS: &SpecialFloats =
    &[(b"NaN", b"\"NaN\""), (b"Infinity", b"\"Infinity\""), (b"-Infinity", b"\"-Infinity\"")];

/// Returns the start of a table.
///
/// A Parquet file chooses the sizes of its pages, so read an untrusted one in a process with limits
/// on memory and time.
///
/// # Errors
/// Fails if the part of the file that is read is malformed.
pub fn preview(file: Arc<dyn TableBytes>, format: TableFormat) -> Result<TablePreview, TableError> {
    let file = TableCursor::new(file);
    match format {
        TableFormat::Csv => preview_delimited(text::decode(file)?, None),
        TableFormat::Tsv => preview_delimited(text::decode(file)?, Some(b'\t')),
        TableFormat::JsonLines => preview_json_lines(text::decode(file)?),
        TableFormat::Parquet => parquet_preview::read(file),
    }
}

fn preview_delimited(
    mut text: impl BufRead,
    delimiter: Option<u8>,
) -> Result<TablePreview, TableError> {
    let delimiter = delimiter.unwrap_or(detect_delimiter(text.fill_buf()?));
    let mut reader = ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.take(TEXT_BYTES_MAX));

    let mut table = TablePreview::default();
    let mut record = ByteRecord::new();
    while reader.read_byte_record(&mut record).map_err(io::Error::from)? {
        if table.rows.len() == ROWS_MAX || reader.position().byte() >= TEXT_BYTES_MAX {
            table.is_truncated = true;
            break;
        }

        let cells = record.iter().take(COLUMNS_MAX + 1).map(String::from_utf8_lossy);
        if table.columns.is_empty() {
            cells.for_each(|name| table.add_column(&name));
            continue;
        }

        // Cells beyond the first row's are shown in columns without a name.
        (table.columns.len()..cells.len()).for_each(|_| table.add_column(""));
        table.add_row(cells);
    }
    Ok(table)
}

fn preview_json_lines(text: impl BufRead) -> Result<TablePreview, TableError> {
    let mut table = TablePreview::default();
    let mut text = text.take(TEXT_BYTES_MAX);
    let mut names = Vec::<String>::new();
    let mut bytes = Vec::new();
    for line in 1.. {
        bytes.clear();
        if text.read_until(b'\n', &mut bytes)? == 0 {
            break;
        }

        let is_blank = bytes.trim_ascii().is_empty();
        if text.limit() == 0 || table.rows.len() == ROWS_MAX && !is_blank {
            table.is_truncated = true;
            break;
        }
        if is_blank {
            continue;
        }

        let row = parse_row(bytes.trim_ascii(), line, SPECIAL_FLOATS)?;
        for name in row.keys() {
            if names.len() <= COLUMNS_MAX && !names.contains(name) {
                table.add_column(name);
                names.push(name.clone());
            }
        }
        table.add_row(names.iter().map(|name| match row.get(name) {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(text)) => text.clone(),
            Some(value) => value.to_string(),
        }));
    }
    Ok(table)
}
