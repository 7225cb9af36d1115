//! Loads the buffers of a record batch, within the limits on their size.

use std::ops::Range;
use std::slice::ChunksExact;

use super::array::Array;
use super::damaged_file_error;
use super::flatbuffer::{Table, signed_at, size_at};
use super::schema::{Field, Layout};
use crate::compression::decompress_exactly;
use crate::error::TableError;
use crate::input::{BATCH_BYTES_MAX, Input};

/// Returns the `length` of a `RecordBatch`.
pub(super) fn row_count(batch: Table<'_>) -> Option<usize> {
    batch.integer(0, 8, 0)?.try_into().ok()
}

#[derive(Debug, Clone, Copy)]
enum Codec {
    Lz4,
    Zstd,
}

/// A cursor over the arrays of a batch, which lists them in the order of the schema.
pub(super) struct BatchReader<'a> {
    input: &'a Input<'a>,
    body: Range<u64>,
    codec: Option<Codec>,
    /// Each array's length and number of nulls.
    nodes: ChunksExact<'a, u8>,
    /// Each buffer's offset in the body, and its length.
    buffers: ChunksExact<'a, u8>,
    /// The number of data buffers of each array of views.
    view_buffer_counts: ChunksExact<'a, u8>,
    bytes_in_memory: usize,
}

impl<'a> BatchReader<'a> {
    pub(super) fn new(
        input: &'a Input<'a>,
        batch: Table<'a>,
        body: Range<u64>,
        bytes_in_memory: usize,
    ) -> Result<Self, TableError> {
        let items = |field, width| {
            batch
                .vector(field, width)
                .map(|bytes| bytes.chunks_exact(width))
                .ok_or_else(invalid_batch)
        };
        let codec = match batch.table(3).and_then(|compression| compression.integer(0, 1, 0)) {
            None if !batch.has(3) => None,
            Some(0) => Some(Codec::Lz4),
            Some(1) => Some(Codec::Zstd),
            _ => return Err(invalid_batch()),
        };

        let (nodes, buffers, view_buffer_counts) = (items(1, 16)?, items(2, 16)?, items(4, 8)?);
        Ok(Self { input, body, codec, nodes, buffers, view_buffer_counts, bytes_in_memory })
    }

    /// Reads the next array. One that is not wanted gets no buffers.
    pub(super) fn read(
        &mut self,
        field: &Field,
        is_wanted: bool,
        decompressed_bytes: &mut u64,
    ) -> Result<Array, TableError> {
        let node = self.nodes.next().and_then(|node| size_at(node, 0, 8).zip(size_at(node, 8, 8)));
        let node = node.filter(|(length, _)| self.input.can_hold(*length as u64));
        let (length, nulls) = node.ok_or_else(invalid_batch)?;

        // The counts include the bitmap of the values that are not null.
        let buffer_count = match field.layout {
            Layout::Null => 0,
            Layout::Struct { .. } | Layout::FixedList { .. } => 1,
            Layout::Bytes { .. } => 3,
            Layout::BytesView { .. } => {
                let count = self.view_buffer_counts.next().and_then(|count| size_at(count, 0, 8));
                2 + count.ok_or_else(invalid_batch)?
            }
            _ => 2,
        };

        let mut array = Array { length, has_nulls: nulls > 0, ..Array::default() };
        for _ in 0..buffer_count {
            let buffer = self.buffers.next().ok_or_else(invalid_batch)?;
            if is_wanted {
                array.buffers.push(self.load(buffer, decompressed_bytes)?);
            }
        }
        for child in &field.children {
            array.children.push(self.read(child, is_wanted, decompressed_bytes)?);
        }
        Ok(array)
    }

    fn load(&mut self, buffer: &[u8], decompressed_bytes: &mut u64) -> Result<Vec<u8>, TableError> {
        let body_bytes = self.body.end - self.body.start;
        let (offset, length) = (size_at(buffer, 0, 8).zip(size_at(buffer, 8, 8)))
            .filter(|(offset, length)| *offset as u64 + *length as u64 <= body_bytes)
            .ok_or_else(invalid_batch)?;
        self.reserve(length)?;
        let mut stored = self.input.file.read_at(self.body.start + offset as u64, length)?;
        let Some(codec) = self.codec.filter(|_| length > 0) else {
            return Ok(stored);
        };

        // The size -1 marks a buffer that did not shrink, and is stored as it is.
        if signed_at(&stored, 0, 8) == Some(-1) {
            return Ok(stored.split_off(8));
        }
        let size = size_at(&stored, 0, 8).ok_or_else(invalid_batch)?;
        self.bytes_in_memory -= length;
        self.reserve(size)?;

        let bytes_max = self.input.options.decompressed_bytes_max;
        *decompressed_bytes += size as u64;
        if *decompressed_bytes > bytes_max {
            return Err(TableError::DecompressedTooLarge { bytes_max });
        }
        decompress(codec, &stored[8..], size)
            .ok_or_else(|| damaged_file_error("invalid compressed data"))
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), TableError> {
        self.bytes_in_memory = self.bytes_in_memory.saturating_add(bytes);
        if self.bytes_in_memory > BATCH_BYTES_MAX {
            return Err(TableError::in_file(format!(
                "an Arrow record batch exceeds the limit of {} GiB; write smaller batches",
                BATCH_BYTES_MAX >> 30
            )));
        }
        Ok(())
    }
}

fn decompress(codec: Codec, data: &[u8], size: usize) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match codec {
        _ if size == 0 => {}
        Codec::Lz4 => {
            decompress_exactly(lz4_flex::frame::FrameDecoder::new(data), size, &mut bytes)?
        }
        Codec::Zstd => {
            decompress_exactly(zstd::Decoder::with_buffer(data).ok()?, size, &mut bytes)?
        }
    }
    Some(bytes)
}

fn invalid_batch() -> TableError {
    damaged_file_error("invalid record batch")
}
