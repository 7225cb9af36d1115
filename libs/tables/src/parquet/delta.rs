//! Checks the counts in pages of delta-encoded strings, for which the `parquet` crate allocates.

use parquet::basic::Encoding;
use parquet::column::page::Page;
use parquet::schema::types::ColumnDescriptor;

use super::thrift::ThriftCursor;

/// Returns `None` if the page declares more strings than it has values.
pub(super) fn check_string_counts(page: &Page, column: &ColumnDescriptor) -> Option<()> {
    let streams = match page.encoding() {
        Encoding::DELTA_LENGTH_BYTE_ARRAY => 1,
        Encoding::DELTA_BYTE_ARRAY => 2,
        _ => return Some(()),
    };
    let mut cursor = ThriftCursor::new(after_levels(page, column)?);
    (0..streams).try_for_each(|_| skip_lengths(&mut cursor, page.num_values().into()))
}

fn after_levels<'a>(page: &'a Page, column: &ColumnDescriptor) -> Option<&'a [u8]> {
    match page {
        Page::DataPage { buf, rep_level_encoding, def_level_encoding, .. } => {
            let levels = [
                (column.max_rep_level(), *rep_level_encoding),
                (column.max_def_level(), *def_level_encoding),
            ];
            levels.iter().filter(|(max, _)| *max > 0).try_fold(&buf[..], |rest, (_, encoding)| {
                if *encoding != Encoding::RLE {
                    return None;
                }
                let (length, rest) = rest.split_first_chunk()?;
                rest.get(u32::from_le_bytes(*length) as usize..)
            })
        }
        Page::DataPageV2 { buf, rep_levels_byte_len, def_levels_byte_len, .. } => {
            buf.get(rep_levels_byte_len.checked_add(*def_levels_byte_len)? as usize..)
        }
        Page::DictionaryPage { .. } => None,
    }
}

/// Skips a `DELTA_BINARY_PACKED` stream of at most `count_max` integers.
fn skip_lengths(cursor: &mut ThriftCursor<'_>, count_max: u64) -> Option<()> {
    let (block_size, miniblocks) = (cursor.read_varint()?, cursor.read_varint()?);
    let count = cursor.read_varint().filter(|count| *count <= count_max)?;
    let per_miniblock = block_size.checked_div(miniblocks).filter(|values| *values > 0)?;
    let _first_value = cursor.read_varint()?;

    let mut remaining = count.saturating_sub(1);
    while remaining > 0 {
        let _smallest_delta = cursor.read_varint()?;
        let widths = cursor.rest.split_off(..usize::try_from(miniblocks).ok()?)?;
        for width in widths.iter().take(remaining.div_ceil(per_miniblock) as usize) {
            let bytes = per_miniblock.checked_mul(u64::from(*width))? / 8;
            cursor.rest = cursor.rest.get(usize::try_from(bytes).ok()?..).unwrap_or_default();
            remaining = remaining.saturating_sub(per_miniblock);
        }
    }
    Some(())
}
