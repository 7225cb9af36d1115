//! Checks the sizes that a Parquet file declares, before the `parquet` crate trusts them.
//!
//! A failed allocation or a stack overflow ends the process, and cannot be caught like a panic.

use std::io::Read;

use flate2::bufread::MultiGzDecoder;
use parquet::basic::Compression;
use parquet::file::metadata::ColumnChunkMetaData;

use super::damaged_file_error;
use crate::results::error::{ResultsError, shorten};
use crate::results::formats::source::{ROWS_MAX, Source};

/// Maximum number of lists and structs in a schema, which also bounds the crate's recursion.
const GROUPS_MAX: usize = 1024;
const THRIFT_DEPTH_MAX: usize = 16;

/// Checks the file's frame and the size of its schema.
pub(super) fn check_footer(source: &Source<'_>, bytes: &[u8]) -> Result<(), ResultsError> {
    if bytes.starts_with(b"PARE") || bytes.ends_with(b"PARE") {
        return Err(
            source.error("encrypted Parquet is not supported; write the file without encryption")
        );
    }
    if !bytes.starts_with(b"PAR1") {
        return Err(source.error("not a Parquet file; give it the extension of its format"));
    }
    let Some((body, length)) = bytes.strip_suffix(b"PAR1").and_then(<[u8]>::split_last_chunk)
    else {
        return Err(
            source.error("the Parquet file is truncated; close its writer before the stage ends")
        );
    };

    let (mut groups, mut leaves) = (0, 0);
    let start = body.len().checked_sub(u32::from_le_bytes(*length) as usize);
    start
        .and_then(|start| {
            ThriftCursor::new(&body[start..]).read_struct(&mut |path, value| match path {
                // `FileMetaData.schema`: an element's `type`, and its `num_children`.
                [2, 1] => leaves += 1,
                [2, 5] if value > 0 => groups += 1,
                _ => {}
            })
        })
        .ok_or_else(|| damaged_file_error(source, "invalid footer"))?;

    if groups > GROUPS_MAX {
        return Err(source.error(format!(
            "more than the limit of {GROUPS_MAX} lists and structs; write fewer columns"
        )));
    }
    source.check_table_size(/* rows */ 0, leaves)
}

/// Checks a column chunk's codec and page headers.
pub(super) fn check_chunk(
    source: &mut Source<'_>,
    bytes: &[u8],
    chunk: &ColumnChunkMetaData,
) -> Result<(), ResultsError> {
    let unsupported_codec = match chunk.compression() {
        Compression::BROTLI(_) => Some("brotli"),
        Compression::LZO => Some("LZO"),
        _ => None,
    };
    if let Some(codec) = unsupported_codec {
        return Err(source.error(format!(
            "Parquet's {codec} compression is not supported; use snappy, zstd, gzip or lz4"
        )));
    }

    let size = check_pages(bytes, chunk, false);
    source.add_decompressed_bytes(size.unwrap_or(0))?;
    // The crate's gzip decoder ignores the size that a page declares.
    let is_gzip = matches!(chunk.compression(), Compression::GZIP(_));
    if size.is_none() || (is_gzip && check_pages(bytes, chunk, true).is_none()) {
        let column = shorten(&chunk.column_path().string());
        return Err(damaged_file_error(source, format!("invalid page in column `{column}`")));
    }
    Ok(())
}

/// Returns the decompressed size of the pages, if they agree with the chunk's metadata. With
/// `inflate`, also decompresses each gzip page to verify its declared size.
fn check_pages(bytes: &[u8], chunk: &ColumnChunkMetaData, inflate: bool) -> Option<usize> {
    let to_usize = |value: i64| usize::try_from(value).ok();
    let start = to_usize(chunk.dictionary_page_offset().unwrap_or(chunk.data_page_offset()))?;
    let mut rest = bytes.get(start..)?.get(..to_usize(chunk.compressed_size())?)?;
    let mut total_size = 0_usize;
    let mut values_left = to_usize(chunk.num_values())?;

    while !rest.is_empty() {
        let (mut uncompressed_size, mut compressed_size) = (0, 0);
        let (mut values, mut dictionary_entries) = (0, 0);
        // The repetition and definition levels, which precede a version 2 page's compressed data.
        let mut level_bytes = 0_i64;
        // The paths are field numbers of Parquet's `PageHeader`.
        let mut header = ThriftCursor::new(rest);
        header.read_struct(&mut |path, value| match path {
            [2] => uncompressed_size = value,
            [3] => compressed_size = value,
            [5 | 8, 1] => values = value.max(values),
            [7, 1] => dictionary_entries = value,
            [8, 5 | 6] => level_bytes = level_bytes.saturating_add(value),
            _ => {}
        })?;

        let (page, next_pages) = header.rest.split_at_checked(to_usize(compressed_size)?)?;
        rest = next_pages;
        values_left = values_left.checked_sub(to_usize(values)?)?;
        total_size = total_size.checked_add(to_usize(uncompressed_size)?)?;
        if uncompressed_size > chunk.uncompressed_size()
            || to_usize(dictionary_entries)? > to_usize(uncompressed_size)?.min(ROWS_MAX)
        {
            return None;
        }

        if inflate {
            let mut decoder = MultiGzDecoder::new(page.get(to_usize(level_bytes)?..)?)
                .take(uncompressed_size as u64 + 1);
            if std::io::copy(&mut decoder, &mut std::io::sink())
                .is_ok_and(|inflated| inflated > uncompressed_size as u64)
            {
                return None;
            }
        }
    }

    (values_left == 0).then_some(total_size)
}

/// Receives an integer field, and the field numbers that lead to it.
type FieldVisitor<'a> = dyn FnMut(&[i64], i64) + 'a;

/// A cursor over Thrift's compact protocol, in which Parquet writes its metadata.
pub(super) struct ThriftCursor<'a> {
    pub(super) rest: &'a [u8],
    path: Vec<i64>,
}

impl<'a> ThriftCursor<'a> {
    pub(super) fn new(rest: &'a [u8]) -> Self {
        Self { rest, path: Vec::new() }
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    pub(super) fn read_varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn signed(&mut self) -> Option<i64> {
        self.read_varint().map(|zigzag| (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
    }

    fn read_struct(&mut self, visit: &mut FieldVisitor<'_>) -> Option<()> {
        let mut field = 0_i64;
        while self.path.len() < THRIFT_DEPTH_MAX {
            let header = self.byte()?;
            field = match header >> 4 {
                0 if header == 0 => return Some(()),
                0 => self.signed()?,
                delta => field.checked_add(i64::from(delta))?,
            };

            self.path.push(field);
            // A boolean field's value is part of its header.
            if !matches!(header & 0xf, 1 | 2) {
                self.read_value(header & 0xf, visit)?;
            }
            self.path.pop();
        }
        None
    }

    fn read_value(&mut self, kind: u8, visit: &mut FieldVisitor<'_>) -> Option<()> {
        const LIST: u8 = 9;
        let bytes_to_skip = match kind {
            // Booleans in a list, and bytes.
            1..=3 => 1,
            // Integers.
            4..=6 => return self.signed().map(|value| visit(&self.path, value)),
            // Doubles and strings.
            7 => 8,
            8 => self.read_varint()?,
            LIST => {
                let header = self.byte().filter(|header| header & 0xf != LIST)?;
                let length =
                    if header >> 4 == 15 { self.read_varint()? } else { u64::from(header >> 4) };
                return (0..length).try_for_each(|_| self.read_value(header & 0xf, visit));
            }
            // A struct.
            12 => return self.read_struct(visit),
            _ => return None,
        };

        self.rest = self.rest.get(usize::try_from(bytes_to_skip).ok()?..)?;
        Some(())
    }
}
