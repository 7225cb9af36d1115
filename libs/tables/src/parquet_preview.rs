//! Reads the first rows of a Parquet file. It touches only the footer and the first pages.

use std::io::BufReader;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use parquet::errors::ParquetError;
use parquet::file::reader::{ChunkReader, FileReader, Length, SerializedFileReader};
use parquet::record::Field;
use parquet::schema::types::Type;

use crate::error::TableError;
use crate::parquet_file::damaged_file_error;
use crate::table_bytes::TableCursor;
use crate::table_preview::{CELL_BYTES_MAX, COLUMNS_MAX, ROWS_MAX, TablePreview};

/// Small, because a row may hold an image or a document.
const BATCH_ROWS: usize = 16;

impl Length for TableCursor {
    fn len(&self) -> u64 {
        self.file.size()
    }
}

impl ChunkReader for TableCursor {
    type T = BufReader<Self>;

    fn get_read(&self, offset: u64) -> Result<Self::T, ParquetError> {
        Ok(BufReader::new(Self { file: Arc::clone(&self.file), offset }))
    }

    fn get_bytes(&self, offset: u64, length: usize) -> Result<Bytes, ParquetError> {
        let bytes = self.file.read_at(offset, length)?;
        if bytes.len() == length {
            Ok(bytes.into())
        } else {
            Err(ParquetError::EOF("a page lies beyond the end of the file".into()))
        }
    }
}

pub(crate) fn read(file: TableCursor) -> Result<TablePreview, TableError> {
    // The decoders panic on some invalid pages.
    catch_unwind(AssertUnwindSafe(|| read_rows(file)))
        .unwrap_or_else(|_| Err(ParquetError::General("invalid page".into())))
        .map_err(damaged_file_error)
}

fn read_rows(file: TableCursor) -> Result<TablePreview, ParquetError> {
    let reader = SerializedFileReader::new(file)?;
    let metadata = reader.metadata().file_metadata();
    let schema = metadata.schema();
    let mut table = TablePreview::default();
    schema.get_fields().iter().for_each(|field| table.add_column(field.name()));
    table.is_truncated |= metadata.num_rows() > ROWS_MAX as i64;

    let fields = schema.get_fields().iter().take(COLUMNS_MAX).cloned().collect();
    let projection = Type::group_type_builder(schema.name()).with_fields(fields).build()?;
    for row in reader.get_row_iter(Some(projection))?.with_batch_size(BATCH_ROWS).take(ROWS_MAX) {
        table.add_row(row?.get_column_iter().map(|(_, field)| match field {
            Field::Null => String::new(),
            Field::Str(text) => text.clone(),
            field => describe(field),
        }));
    }
    Ok(table)
}

/// Formats a value. Unlike `Field`'s `Display`, this does not spell out binary data or long lists.
fn describe(field: &Field) -> String {
    match field {
        Field::Bytes(bytes) => format!("<{} bytes>", bytes.len()),
        Field::Float(number) => format!("{number:?}"),
        Field::Double(number) => format!("{number:?}"),
        Field::ListInternal(list) => {
            format!("[{}]", join_within_cell(list.elements().iter().map(describe)))
        }
        Field::Group(row) => {
            let pair = |(name, value): (&String, &Field)| format!("{name}: {}", describe(value));
            format!("{{{}}}", join_within_cell(row.get_column_iter().map(pair)))
        }
        Field::MapInternal(map) => {
            let pair = |(key, value): &(Field, Field)| format!("{key}: {}", describe(value));
            format!("{{{}}}", join_within_cell(map.entries().iter().map(pair)))
        }
        field => field.to_string(),
    }
}

/// Joins `items` until they exceed a cell.
fn join_within_cell(items: impl Iterator<Item = String>) -> String {
    let mut text = String::new();
    for item in items {
        if text.len() > CELL_BYTES_MAX {
            break;
        }
        text += if text.is_empty() { "" } else { ", " };
        text += &item;
    }
    text
}
