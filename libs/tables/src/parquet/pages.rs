//! Fetches the pages of a column chunk one by one, and checks each before the crate decodes it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use parquet::basic::Compression;
use parquet::column::page::{Page, PageMetadata, PageReader};
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::serialized_reader::SerializedPageReader;
use parquet::schema::types::ColumnDescPtr;

use super::damaged_file_error;
use super::delta::check_string_counts;
use super::thrift::ThriftCursor;
use crate::compression::decompress_exactly;
use crate::error::{TableError, shorten};
use crate::input::{BATCH_BYTES_MAX, Input, Purpose};
use crate::table_bytes::TableFile;

/// Maximum number of values in a page, and of list items in the pages of one batch.
const VALUES_MAX: u64 = 64 << 20;
const DICTIONARY_ENTRIES_MAX: u64 = 16 << 20;
/// The lengths that are tried for a page's header, which may hold long statistics.
const HEADER_BYTES: [u64; 3] = [256, 64 << 10, 16 << 20];
const BROTLI_BUFFER_BYTES: usize = 32 << 10;

/// The file, and what the pages of all its columns have used of the limits.
pub(super) struct PageSource {
    pub(super) purpose: Purpose,
    file: TableFile<'static>,
    decompressed_bytes_max: u64,
    decompressed_bytes: AtomicU64,
    batch_bytes: AtomicU64,
    batch_items: AtomicU64,
}

impl PageSource {
    pub(super) fn new(input: &Input<'_>, decompressed_bytes: u64) -> Self {
        Self {
            purpose: input.purpose(),
            file: input.file.to_shared(),
            decompressed_bytes_max: input.options.decompressed_bytes_max,
            decompressed_bytes: decompressed_bytes.into(),
            batch_bytes: 0.into(),
            batch_items: 0.into(),
        }
    }

    pub(super) fn decompressed_bytes(&self) -> u64 {
        self.decompressed_bytes.load(Relaxed)
    }

    pub(super) fn start_batch(&self) {
        self.batch_bytes.store(0, Relaxed);
        self.batch_items.store(0, Relaxed);
    }

    fn add_page(&self, header: &PageHeader, is_list: bool) -> Result<(), TableError> {
        let add = |total: &AtomicU64, amount: u64| total.fetch_add(amount, Relaxed) + amount;
        if add(&self.decompressed_bytes, header.uncompressed_bytes) > self.decompressed_bytes_max {
            return Err(TableError::DecompressedTooLarge {
                bytes_max: self.decompressed_bytes_max,
            });
        }

        let bytes = add(&self.batch_bytes, header.uncompressed_bytes.max(header.compressed_bytes));
        let values = if is_list { add(&self.batch_items, header.values) } else { header.values };
        if bytes > BATCH_BYTES_MAX as u64
            || values > VALUES_MAX
            || header.dictionary_entries > DICTIONARY_ENTRIES_MAX
        {
            return Err(TableError::in_file(format!(
                "the Parquet pages of a few rows exceed the limit of {} GiB, {VALUES_MAX} values \
                 or {DICTIONARY_ENTRIES_MAX} dictionary entries; write smaller row groups",
                BATCH_BYTES_MAX >> 30
            )));
        }
        Ok(())
    }
}

/// The sizes in a page's header.
#[derive(Debug, Default)]
struct PageHeader {
    header_bytes: u64,
    compressed_bytes: u64,
    uncompressed_bytes: u64,
    values: u64,
    dictionary_entries: u64,
}

impl PageHeader {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut header = Self::default();
        let mut is_valid = true;
        let mut cursor = ThriftCursor::new(bytes);
        // The paths are field numbers of Parquet's `PageHeader`.
        cursor.read_struct(&mut |path, value| {
            let size = match path {
                [2] => &mut header.uncompressed_bytes,
                [3] => &mut header.compressed_bytes,
                [5 | 8, 1] => &mut header.values,
                [7, 1] => &mut header.dictionary_entries,
                _ => return,
            };
            is_valid &= (0..=i32::MAX.into()).contains(&value);
            *size = value.unsigned_abs().max(*size);
        })?;

        header.header_bytes = (bytes.len() - cursor.rest.len()) as u64;
        (is_valid && header.dictionary_entries <= header.uncompressed_bytes).then_some(header)
    }
}

/// The pages of a column chunk that have not been read.
pub(super) struct Pages {
    pub(super) column: ColumnDescPtr,
    source: Arc<PageSource>,
    compression: Compression,
    range: Range<u64>,
    values_left: u64,
    uncompressed_bytes_max: u64,
}

impl Pages {
    pub(super) fn new(
        source: &Arc<PageSource>,
        chunk: &ColumnChunkMetaData,
    ) -> Result<Self, TableError> {
        if chunk.compression() == Compression::LZO {
            return Err(TableError::in_file(
                "Parquet's LZO compression is not supported; use snappy, zstd, gzip, brotli or lz4",
            ));
        }

        let pages = || {
            // Some writers give the offset 0 to a dictionary that does not exist.
            let dictionary_offset = chunk.dictionary_page_offset().filter(|offset| *offset > 0);
            let start =
                u64::try_from(dictionary_offset.unwrap_or(chunk.data_page_offset())).ok()?;
            let end = start + u64::try_from(chunk.compressed_size()).ok()?;
            (end <= source.file.size()).then_some(Self {
                column: chunk.column_descr_ptr(),
                source: Arc::clone(source),
                compression: chunk.compression(),
                range: start..end,
                values_left: chunk.num_values().try_into().ok()?,
                uncompressed_bytes_max: chunk.uncompressed_size().try_into().ok()?,
            })
        };
        pages().ok_or_else(|| invalid_page(&chunk.column_descr_ptr()))
    }

    fn read_page(&mut self) -> Result<Option<Page>, TableError> {
        while !self.range.is_empty() {
            let header = self.read_header()?;
            self.source.add_page(&header, self.column.max_rep_level() > 0)?;

            let length = header.header_bytes + header.compressed_bytes;
            let bytes = self.source.file.read_at(self.range.start, length as usize)?;
            self.range.start += length;
            self.values_left -= header.values;

            // The crate passes over an index page.
            if let Some(page) = self.decode(bytes.into(), header.uncompressed_bytes as usize)? {
                check_string_counts(&page, &self.column)
                    .ok_or_else(|| damaged_file_error("invalid string lengths"))?;
                return Ok(Some(page));
            }
        }

        if self.values_left == 0 { Ok(None) } else { Err(invalid_page(&self.column)) }
    }

    /// Returns the next page's header, if it agrees with the chunk's metadata.
    fn read_header(&self) -> Result<PageHeader, TableError> {
        let bytes_left = self.range.end - self.range.start;
        for length in HEADER_BYTES {
            let bytes =
                self.source.file.read_at(self.range.start, length.min(bytes_left) as usize)?;
            if let Some(header) = PageHeader::parse(&bytes)
                && header.header_bytes + header.compressed_bytes <= bytes_left
                && header.uncompressed_bytes <= self.uncompressed_bytes_max
                && header.values <= self.values_left
            {
                return Ok(header);
            }
        }
        Err(invalid_page(&self.column))
    }

    /// Decodes and decompresses one page with its header.
    fn decode(&self, bytes: Bytes, uncompressed_bytes: usize) -> Result<Option<Page>, TableError> {
        // The crate's decoders for these ignore the size that a page declares.
        let is_unbounded =
            matches!(self.compression, Compression::GZIP(_) | Compression::BROTLI(_));
        let chunk = ColumnChunkMetaData::builder(Arc::clone(&self.column))
            .set_compression(if is_unbounded {
                Compression::UNCOMPRESSED
            } else {
                self.compression
            })
            .set_total_compressed_size(bytes.len() as i64)
            .build();

        let (rows, page_locations) = (0, None);
        let mut page = chunk
            .and_then(|chunk| {
                SerializedPageReader::new(Arc::new(bytes), &chunk, rows, page_locations)
            })
            .and_then(|mut reader| reader.get_next_page())
            .map_err(damaged_file_error)?;
        if let Some(page) = page.as_mut().filter(|_| is_unbounded) {
            self.decompress(page, uncompressed_bytes).ok_or_else(|| invalid_page(&self.column))?;
        }
        Ok(page)
    }

    fn decompress(&self, page: &mut Page, uncompressed_bytes: usize) -> Option<()> {
        // The levels of a version 2 page precede its compressed data.
        let (buffer, level_bytes) = match page {
            Page::DataPageV2 { is_compressed: false, .. } => return Some(()),
            Page::DataPageV2 { buf, def_levels_byte_len, rep_levels_byte_len, .. } => {
                (buf, def_levels_byte_len.checked_add(*rep_levels_byte_len)? as usize)
            }
            Page::DataPage { buf, .. } | Page::DictionaryPage { buf, .. } => (buf, 0),
        };

        let (levels, data) = buffer.split_at_checked(level_bytes)?;
        let mut bytes = levels.to_vec();
        match (uncompressed_bytes.checked_sub(level_bytes)?, self.compression) {
            (0, _) => {}
            (size, Compression::BROTLI(_)) => {
                let decoder = brotli_decompressor::Decompressor::new(data, BROTLI_BUFFER_BYTES);
                decompress_exactly(decoder, size, &mut bytes)?;
            }
            (size, _) => decompress_exactly(MultiGzDecoder::new(data), size, &mut bytes)?,
        }
        *buffer = bytes.into();
        Some(())
    }
}

fn invalid_page(column: &ColumnDescPtr) -> TableError {
    damaged_file_error(format!("invalid page in column `{}`", shorten(&column.path().string())))
}

impl PageReader for Pages {
    fn get_next_page(&mut self) -> Result<Option<Page>, ParquetError> {
        self.read_page().map_err(|error| ParquetError::External(Box::new(error)))
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>, ParquetError> {
        Err(ParquetError::NYI("skipping rows".to_owned()))
    }

    fn skip_next_page(&mut self) -> Result<(), ParquetError> {
        Err(ParquetError::NYI("skipping rows".to_owned()))
    }

    fn at_record_boundary(&mut self) -> Result<bool, ParquetError> {
        Ok(self.values_left == 0)
    }
}

impl Iterator for Pages {
    type Item = Result<Page, ParquetError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}
