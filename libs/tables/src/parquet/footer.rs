//! Reads a Parquet file's metadata, after checking its frame and the size of its schema.

use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};

use super::damaged_file_error;
use super::panics::catch_silently;
use super::thrift::ThriftCursor;
use crate::error::TableError;
use crate::input::COLUMNS_MAX;
use crate::table_bytes::TableFile;

const FOOTER_BYTES_MAX: usize = 256 << 20;
/// Maximum number of lists and structs in a schema, which also bounds the crate's recursion.
const GROUPS_MAX: usize = 1024;

pub(super) fn read(file: &TableFile<'_>) -> Result<ParquetMetaData, TableError> {
    let footer = read_bytes(file)?;
    let (mut groups, mut leaves) = (0, 0);
    ThriftCursor::new(&footer)
        .read_struct(&mut |path, value| match path {
            // `FileMetaData.schema`: an element's `type`, and its `num_children`.
            [2, 1] => leaves += 1,
            [2, 5] if value > 0 => groups += 1,
            _ => {}
        })
        .ok_or_else(|| damaged_file_error("invalid footer"))?;

    for (count, limit, noun) in
        [(groups, GROUPS_MAX, "lists and structs"), (leaves, COLUMNS_MAX, "columns")]
    {
        if count > limit {
            return Err(TableError::in_file(format!(
                "more than the limit of {limit} {noun}; write fewer columns"
            )));
        }
    }

    catch_silently(|| ParquetMetaDataReader::decode_metadata(&footer))
        .ok_or_else(|| damaged_file_error("invalid footer"))?
        .map_err(damaged_file_error)
}

fn read_bytes(file: &TableFile<'_>) -> Result<Vec<u8>, TableError> {
    let footer_end = file.size().saturating_sub(8);
    let (head, tail) = (file.read_at(0, 4)?, file.read_at(footer_end, 8)?);
    if head == b"PARE" || tail.ends_with(b"PARE") {
        return Err(TableError::in_file(
            "encrypted Parquet is not supported; write the file without encryption",
        ));
    }
    if head != b"PAR1" {
        return Err(TableError::in_file("not a Parquet file; give it the extension of its format"));
    }
    let Some((length, b"PAR1")) = tail.split_first_chunk() else {
        return Err(TableError::in_file(
            "the Parquet file is truncated; close its writer before the stage ends",
        ));
    };

    let length = u32::from_le_bytes(*length);
    let start = footer_end.checked_sub(length.into());
    let start = start.ok_or_else(|| damaged_file_error("invalid footer"))?;
    if length as usize > FOOTER_BYTES_MAX {
        return Err(TableError::in_file(format!(
            "the Parquet footer exceeds {} MiB; write fewer row groups",
            FOOTER_BYTES_MAX >> 20
        )));
    }
    Ok(file.read_at(start, length as usize)?)
}
