//! The start of a table as text, and the limits on its size.

use std::sync::Arc;

use crate::cell::Cell;
use crate::error::TableError;
use crate::file_kind::{FileKind, LeftOutReason, TableFormat};
use crate::input::{BATCH_BYTES_MAX, PREVIEW_ROWS_MAX, Purpose, ReadOptions};
use crate::read::read;
use crate::report::Contents;
use crate::sink::{Column, Position, RowSink, Stop};
use crate::table_bytes::{TableBytes, TableFile};

const COLUMNS_MAX: usize = 100;
/// Longer cells and column names end in an ellipsis.
const CELL_BYTES_MAX: usize = 500;
/// How much of a text file is read, after decompression.
const TEXT_BYTES_MAX: u64 = 16 << 20;

/// The first rows and columns of a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TablePreview {
    pub columns: Vec<String>,
    /// Each row has one cell per column. A null value is an empty cell.
    pub rows: Vec<Vec<String>>,
    /// Whether the table has more rows or columns.
    pub is_truncated: bool,
}

/// Returns the start of the table at a relative path.
///
/// A Parquet or Arrow file chooses the sizes of its pages, so read an untrusted one in a process
/// with limits on memory and time.
///
/// # Errors
/// Fails if the file is no table, or if the part of it that is read is malformed.
pub fn preview(path: &str, file: Arc<dyn TableBytes>) -> Result<TablePreview, TableError> {
    let is_text = matches!(
        FileKind::of_path(path),
        FileKind::Table(format) if !matches!(format, TableFormat::Parquet | TableFormat::Arrow)
    );
    let decompressed_bytes_max = if is_text { TEXT_BYTES_MAX } else { BATCH_BYTES_MAX as u64 };
    let options = ReadOptions { purpose: Purpose::Preview, decompressed_bytes_max };

    let mut sink = PreviewSink::default();
    match read(path, TableFile::Shared(file), options, &mut sink) {
        Ok(Contents::Table(_) | Contents::LeftOut(LeftOutReason::Empty)) => {}
        Ok(Contents::LeftOut(reason)) => return Err(TableError::in_file(reason.to_string())),
        Err(TableError::Stopped | TableError::DecompressedTooLarge { .. }) => {
            sink.0.is_truncated = true;
        }
        Err(error) => return Err(error),
    }
    Ok(sink.0)
}

#[derive(Default)]
struct PreviewSink(TablePreview);

impl RowSink for PreviewSink {
    fn add_column(&mut self, column: Column<'_>) -> Result<bool, Stop> {
        let table = &mut self.0;
        if table.columns.len() == COLUMNS_MAX {
            table.is_truncated = true;
            return Ok(false);
        }

        table.columns.push(shortened(column.name));
        table.rows.iter_mut().for_each(|row| row.push(String::new()));
        Ok(true)
    }

    fn start_row(&mut self, _: Position) -> Result<(), Stop> {
        let table = &mut self.0;
        if table.rows.len() == PREVIEW_ROWS_MAX {
            return Err(Stop);
        }
        table.rows.push(vec![String::new(); table.columns.len()]);
        Ok(())
    }

    fn cell(&mut self, column: usize, cell: Cell<'_>) -> Result<(), Stop> {
        if let Some(row) = self.0.rows.last_mut() {
            row[column] = shortened(cell.text);
        }
        Ok(())
    }
}

fn shortened(text: &str) -> String {
    if text.len() <= CELL_BYTES_MAX {
        return text.to_owned();
    }
    let end = (0..=CELL_BYTES_MAX).rev().find(|index| text.is_char_boundary(*index)).unwrap_or(0);
    format!("{}…", &text[..end])
}
