//! Reads Parquet files.

mod delta;
mod field;
mod guard;
mod leaf;
mod panics;
mod scalar;

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use delta::CheckedPages;
use field::Field;
use leaf::Leaf;
use parquet::column::reader::get_column_reader;
use parquet::file::metadata::{ColumnChunkMetaData, FileMetaData, ParquetMetaDataReader};
use parquet::file::serialized_reader::SerializedPageReader;

use super::source::Source;
use crate::results::cell::Cell;
use crate::results::error::{ResultsError, shorten};
use crate::results::raw::{INDEX_COLUMN, RawColumn, RawTable};

const BATCH_ROWS: usize = 1024;

pub(super) fn read(source: &mut Source<'_>, bytes: &[u8]) -> Result<RawTable, ResultsError> {
    if bytes.is_empty() {
        return Ok(RawTable::new(source.file));
    }

    guard::check_footer(source, bytes)?;
    let bytes = Arc::new(Bytes::copy_from_slice(bytes));
    panics::catch_silently(|| read_table(source, &bytes))
        .unwrap_or_else(|| Err(damaged_file_error(source, "invalid page")))
}

fn damaged_file_error(source: &Source<'_>, cause: impl Display) -> ResultsError {
    let cause = cause.to_string();
    let cause = shorten(cause.trim_start_matches("Parquet error: "));
    source.error(format!("the Parquet file is damaged ({cause}); write it again"))
}

fn read_table(source: &mut Source<'_>, bytes: &Arc<Bytes>) -> Result<RawTable, ResultsError> {
    let metadata = ParquetMetaDataReader::new()
        .parse_and_finish(&**bytes)
        .map_err(|error| damaged_file_error(source, error))?;
    let file = metadata.file_metadata();
    let row_groups = metadata.row_groups();

    let to_usize = |value: i64| usize::try_from(value).ok();
    let rows = row_groups
        .iter()
        .try_fold(0_usize, |sum, group| sum.checked_add(to_usize(group.num_rows())?));
    let rows = rows
        .filter(|rows| to_usize(file.num_rows()) == Some(*rows))
        .ok_or_else(|| damaged_file_error(source, "its row counts disagree"))?;
    let schema_fields = file.schema().get_fields();
    source.check_table_size(rows, schema_fields.len())?;

    let row_groups: Vec<_> = row_groups.iter().filter(|group| group.num_rows() > 0).collect();
    let mut value_count = 0_usize;
    for chunk in row_groups.iter().flat_map(|group| group.columns()) {
        guard::check_chunk(source, bytes, chunk)?;
        value_count = value_count.saturating_add(chunk.num_values() as usize);
        source.check_cell_limit(value_count)?;
    }

    let mut columns = Vec::new();
    let mut first_leaf = 0;
    for schema_field in schema_fields {
        let field = Field::new(schema_field).ok_or_else(|| {
            let name = shorten(schema_field.name());
            let limit = field::DEPTH_MAX;
            source.error(format!("`{name}` has more than {limit} levels of nesting; leave it out"))
        })?;
        let leaves = first_leaf..first_leaf + field.leaves.len();
        first_leaf = leaves.end;

        let mut column = RawColumn::default();
        for group in &row_groups {
            let chunks = group.columns().get(leaves.clone()).filter(|chunks| !chunks.is_empty());
            let chunks = chunks.ok_or_else(|| damaged_file_error(source, "a column is missing"))?;
            read_group(source, bytes, &field, chunks, group.num_rows() as usize, &mut column)?;
        }

        // pandas stores an unnamed index under this name.
        let name = if field.name == "__index_level_0__" { INDEX_COLUMN } else { &field.name };
        columns.push((name.to_owned(), column));
    }

    let mut table = source.build_table(rows, columns)?;
    if let Some((name, index)) = range_index(file, rows)
        && !table.columns.contains_key(&name)
    {
        let mut column = RawColumn::default();
        let mut text = String::new();
        for value in index {
            text.clear();
            let kind = scalar::write_number(&mut text, value);
            source.push_cell(&mut column, Cell::new(kind, &text))?;
        }
        table.columns.append(&mut source.build_table(rows, [(name, column)])?.columns);
    }
    Ok(table)
}

/// Appends one row group's cells of a field to `column`.
fn read_group(
    source: &mut Source<'_>,
    bytes: &Arc<Bytes>,
    field: &Field,
    chunks: &[ColumnChunkMetaData],
    rows: usize,
    column: &mut RawColumn,
) -> Result<(), ResultsError> {
    let mut leaves = Vec::new();
    for chunk in chunks {
        let page_locations = None;
        let pages = SerializedPageReader::new(Arc::clone(bytes), chunk, rows, page_locations)
            .map_err(|error| damaged_file_error(source, error))?;
        let pages = CheckedPages { pages, column: chunk.column_descr_ptr() };
        let reader = get_column_reader(chunk.column_descr_ptr(), Box::new(pages));
        leaves.push(Leaf::new(chunk.column_descr(), reader));
    }

    let count_mismatch = |source: &Source<'_>| {
        damaged_file_error(source, format!("wrong number of values in `{}`", field.name))
    };
    let mut json = String::new();
    // The last batch asks for more rows than are left, so that surplus values are noticed.
    for start in (0..=rows).step_by(BATCH_ROWS) {
        leaves.iter_mut().try_for_each(|leaf| leaf.read_batch(source, BATCH_ROWS))?;
        for _ in start..rows.min(start + BATCH_ROWS) {
            let cell =
                field.next_cell(&mut leaves, &mut json).ok_or_else(|| count_mismatch(source))?;
            source.push_cell(column, cell)?;
        }
        if !leaves.iter().all(|leaf| leaf.batch.is_used_up()) {
            return Err(count_mismatch(source));
        }
    }
    Ok(())
}

/// Returns the name and values of a pandas `RangeIndex`, which is stored only as metadata.
fn range_index(file: &FileMetaData, rows: usize) -> Option<(String, impl Iterator<Item = i128>)> {
    let pandas = file.key_value_metadata()?.iter().find(|entry| entry.key == "pandas")?;
    let pandas: serde_json::Value = serde_json::from_str(pandas.value.as_ref()?).ok()?;
    let index = pandas["index_columns"].get(0).filter(|index| index["kind"] == "range")?;
    let bound = |key: &str| index[key].as_i64().map(i128::from);
    let (start, stop, step) = (bound("start")?, bound("stop")?, bound("step")?);

    // A tool that filters the rows may keep the metadata, which then no longer describes them.
    let length = (stop - start + step - step.signum()).checked_div(step)?;
    let name = index["name"].as_str().unwrap_or(INDEX_COLUMN).to_owned();
    (length == rows as i128).then(|| (name, (0..length).map(move |row| start + row * step)))
}
