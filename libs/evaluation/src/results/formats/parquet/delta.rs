//! Checks the counts inside pages of delta-encoded strings, which the `parquet` crate allocates for.

use parquet::basic::Encoding;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::{ParquetError, Result};
use parquet::schema::types::ColumnDescPtr;

use super::guard::ThriftCursor;

/// The pages of a column chunk. Fails on one that declares more strings than it has values.
pub(super) struct CheckedPages<R> {
    pub(super) pages: R,
    pub(super) column: ColumnDescPtr,
}

impl<R> CheckedPages<R> {
    /// Returns `None` if the page is invalid.
    fn check(&self, page: &Page) -> Option<()> {
        let streams = match page.encoding() {
            Encoding::DELTA_LENGTH_BYTE_ARRAY => 1,
            Encoding::DELTA_BYTE_ARRAY => 2,
            _ => return Some(()),
        };
        let mut cursor = ThriftCursor::new(self.after_levels(page)?);
        (0..streams).try_for_each(|_| skip_lengths(&mut cursor, page.num_values().into()))
    }

    fn after_levels<'a>(&self, page: &'a Page) -> Option<&'a [u8]> {
        match page {
            Page::DataPage { buf, rep_level_encoding, def_level_encoding, .. } => {
                let levels = [
                    (self.column.max_rep_level(), *rep_level_encoding),
                    (self.column.max_def_level(), *def_level_encoding),
                ];
                levels.iter().filter(|(max, _)| *max > 0).try_fold(
                    &buf[..],
                    |rest, (_, encoding)| {
                        if *encoding != Encoding::RLE {
                            return None;
                        }
                        let (length, rest) = rest.split_first_chunk()?;
                        rest.get(u32::from_le_bytes(*length) as usize..)
                    },
                )
            }
            Page::DataPageV2 { buf, rep_levels_byte_len, def_levels_byte_len, .. } => {
                buf.get(rep_levels_byte_len.checked_add(*def_levels_byte_len)? as usize..)
            }
            Page::DictionaryPage { .. } => None,
        }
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

impl<R: PageReader> PageReader for CheckedPages<R> {
    fn get_next_page(&mut self) -> Result<Option<Page>> {
        match self.pages.get_next_page()? {
            Some(page) if self.check(&page).is_none() => {
                Err(ParquetError::General("invalid string lengths".to_owned()))
            }
            page => Ok(page),
        }
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>> {
        self.pages.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<()> {
        self.pages.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool> {
        self.pages.at_record_boundary()
    }
}

impl<R: PageReader> Iterator for CheckedPages<R> {
    type Item = Result<Page>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}
