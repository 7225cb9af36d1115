//! Reads Parquet files, a few pages of each wanted column at a time.
//!
//! The sizes that a file declares are checked before the `parquet` crate trusts them, because a
//! failed allocation or a stack overflow ends the process, and cannot be caught like a panic.

mod delta;
mod field;
mod footer;
mod leaf;
mod pages;
mod panics;
mod thrift;
mod types;

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;

use field::Field;
use leaf::Leaf;
use pages::{PageSource, Pages};
use parquet::basic::Type as PhysicalType;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, RowGroupMetaData};

use crate::error::{TableError, shorten};
use crate::features::{self, Features};
use crate::input::{Input, Purpose};
use crate::output::Output;
use crate::pandas::{self, RangeIndex};
use crate::sink::Column;

/// A wanted top-level field.
struct WantedField {
    column: usize,
    field: Field,
    /// The field's primitive columns among those of the file.
    leaves: Range<usize>,
}

pub(crate) fn read(input: &Input<'_>, output: &mut Output<'_>) -> Result<(), TableError> {
    let metadata = footer::read(&input.file)?;
    let rows = count_rows(&metadata).filter(|rows| input.can_hold(*rows));
    let rows = rows.ok_or_else(|| damaged_file_error("its row counts disagree"))?;
    let fields = add_columns(&metadata, output)?;

    let row_groups = metadata.row_groups().iter().filter(|group| group.num_rows() > 0);
    let chunks = row_groups.clone().flat_map(RowGroupMetaData::columns);
    let values =
        chunks.fold(0_u64, |sum, chunk| sum.saturating_add(chunk.num_values().max(0) as u64));
    output.sink.announce_size(rows, values)?;

    let pandas = metadata_entry(&metadata, pandas::METADATA_KEY).unwrap_or_default();
    let index = RangeIndex::add(pandas, || Ok(rows), input.purpose(), output)?;

    let source = Arc::new(PageSource::new(input, output.decompressed_bytes));
    for group in row_groups {
        read_group(&source, group, &fields, index.as_ref(), output)?;
    }
    output.decompressed_bytes = source.decompressed_bytes();
    Ok(())
}

fn metadata_entry<'a>(metadata: &'a ParquetMetaData, key: &str) -> Option<&'a str> {
    let entries = metadata.file_metadata().key_value_metadata()?;
    entries.iter().find(|entry| entry.key == key)?.value.as_deref()
}

fn damaged_file_error(cause: impl Display) -> TableError {
    let cause = cause.to_string();
    let cause = shorten(cause.trim_start_matches("Parquet error: "));
    TableError::in_file(format!("the Parquet file is damaged ({cause}); write it again"))
}

fn count_rows(metadata: &ParquetMetaData) -> Option<u64> {
    let mut groups = metadata.row_groups().iter();
    let rows =
        groups.try_fold(0_u64, |sum, group| sum.checked_add(group.num_rows().try_into().ok()?))?;

    // Some old writers leave the file's own count at 0.
    let declared_rows = u64::try_from(metadata.file_metadata().num_rows()).ok()?;
    (declared_rows == rows || declared_rows == 0).then_some(rows)
}

fn add_columns(
    metadata: &ParquetMetaData,
    output: &mut Output<'_>,
) -> Result<Vec<WantedField>, TableError> {
    let mut fields = Vec::new();
    let mut first_leaf = 0;
    let features = Features::parse(metadata_entry(metadata, features::METADATA_KEY));
    for node in metadata.file_metadata().schema().get_fields() {
        let field = Field::new(node, output.sink.keeps_key_order()).ok_or_else(|| {
            let (name, limit) = (shorten(node.name()), field::DEPTH_MAX);
            TableError::in_file(format!(
                "`{name}` has more than {limit} levels of nesting; leave it out"
            ))
        })?;
        let leaves = first_leaf..first_leaf + field.leaves.len();
        first_leaf = leaves.end;

        let column = output.add_column(Column {
            has_doubles: node.is_primitive() && node.get_physical_type() == PhysicalType::DOUBLE,
            is_class_label: features.is_class_label(node.name()),
            ..pandas::typed_column(node.name(), types::declared_type(node))
        })?;
        if output.wants(column) {
            fields.push(WantedField { column, field, leaves });
        }
    }
    Ok(fields)
}

fn read_group(
    source: &Arc<PageSource>,
    group: &RowGroupMetaData,
    fields: &[WantedField],
    index: Option<&RangeIndex>,
    output: &mut Output<'_>,
) -> Result<(), TableError> {
    let rows = group.num_rows() as usize;
    let mut readers = Vec::new();
    let mut all_chunks = Vec::new();
    for wanted in fields {
        let chunks = group.columns().get(wanted.leaves.clone()).filter(|chunks| !chunks.is_empty());
        let chunks = chunks.ok_or_else(|| damaged_file_error("a column is missing"))?;
        let open = |chunk| Ok(Leaf::new(Pages::new(source, chunk)?, source.purpose));
        readers.push((wanted, chunks.iter().map(open).collect::<Result<Vec<_>, TableError>>()?));
        all_chunks.extend(chunks);
    }

    let count_mismatch = |wanted: &WantedField| {
        damaged_file_error(format!("wrong number of values in `{}`", wanted.field.name))
    };
    let batch_rows = batch_rows(&all_chunks, rows, source.purpose);
    let mut buffer = String::new();
    let takes_numbers = output.sink.takes_numbers();
    // The last batch asks for more rows than are left, so that surplus values are noticed.
    for start in (0..=rows).step_by(batch_rows) {
        source.start_batch();
        let mut leaves = readers.iter_mut().flat_map(|(_, leaves)| leaves);
        leaves.try_for_each(|leaf| leaf.read_batch(batch_rows))?;

        for _ in start..rows.min(start + batch_rows) {
            output.start_row(None)?;
            for (wanted, leaves) in &mut readers {
                if takes_numbers
                    && let Some(number) = wanted.field.peek_number(leaves)
                    && output.offer_number(wanted.column, number)
                {
                    leaves[0].skip_value();
                    continue;
                }
                let cell = wanted.field.next_cell(leaves, &mut buffer);
                output.cell(wanted.column, cell.ok_or_else(|| count_mismatch(wanted))?)?;
            }
            index.map_or(Ok(()), |index| index.write(&mut buffer, output))?;
            output.end_row()?;
        }

        let unfinished = readers.iter().find(|(_, leaves)| !leaves.iter().all(Leaf::is_used_up));
        if let Some((wanted, _)) = unfinished {
            return Err(count_mismatch(wanted));
        }
    }
    Ok(())
}

/// Returns the number of rows to decode at once, which is small if a row holds an image or a long
/// list.
fn batch_rows(chunks: &[&ColumnChunkMetaData], rows: usize, purpose: Purpose) -> usize {
    const BATCH_BYTES: f64 = (16 << 20) as f64;
    const BYTES_PER_VALUE: f64 = 16.0;

    let chunk_bytes = |chunk: &&ColumnChunkMetaData| {
        chunk.uncompressed_size() as f64 + chunk.num_values() as f64 * BYTES_PER_VALUE
    };
    let row_bytes = chunks.iter().map(chunk_bytes).sum::<f64>() / rows as f64;
    let rows_max = if purpose == Purpose::Preview { 16 } else { 1024 };
    ((BATCH_BYTES / row_bytes.max(1.0)) as usize).clamp(1, rows_max)
}
