//! Encodes log records as a segment.

use bytes::Bytes;
use prost::encoding::encode_varint;

use super::{
    BLOCK_BYTES, BLOCK_BYTES_MAX, BLOCK_ENTRY_BYTES, END_MAGIC, FOOTER_BYTES, MAGIC, SegmentError,
    SegmentRecord, VERSION,
};

/// The zstd level. It shrinks logs several-fold, much faster than they are produced.
const LEVEL: i32 = 3;
/// Once the output buffer reaches this size, it grows directly to `LARGE_CAPACITY_BYTES`, which
/// exceeds the 8 MiB of log output in a segment. Repeated doubling would hold the data in memory
/// twice at each step, whereas unused capacity takes no physical memory.
const SMALL_BYTES: usize = 1 << 20;
const LARGE_CAPACITY_BYTES: usize = 9 << 20;

/// Builds a segment from records, in offset order.
pub struct SegmentWriter {
    zstd: zstd::bulk::Compressor<'static>,
    out: Vec<u8>,
    index: Vec<u8>,
    block_count: u32,
    block: Vec<u8>,
    block_start_offset: u64,
    /// The timestamp of the current block's first record.
    block_at_ms: u64,
    block_lines: u32,
    /// The offset in the worker's log at which the segment starts.
    from: u64,
    end: u64,
    lines: u64,
    last_at_ms: u64,
}

impl std::fmt::Debug for SegmentWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SegmentWriter")
            .field("from", &self.from)
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}

impl SegmentWriter {
    /// Starts a segment at offset `from` of the worker's log.
    pub fn new(from: u64) -> Result<Self, SegmentError> {
        let zstd = zstd::bulk::Compressor::new(LEVEL).map_err(compress_error)?;
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&VERSION.to_le_bytes());
        Ok(Self {
            zstd,
            out,
            index: Vec::new(),
            block_count: 0,
            block: Vec::new(),
            block_start_offset: from,
            block_at_ms: 0,
            block_lines: 0,
            from,
            end: from,
            lines: 0,
            last_at_ms: 0,
        })
    }

    /// Appends the next record. A record that covers no bytes is skipped.
    pub fn push(&mut self, record: &SegmentRecord) -> Result<(), SegmentError> {
        if record.offset != self.end {
            return Err(SegmentError::Gap { expected: self.end, got: record.offset });
        }
        if record.end() == record.offset {
            return Ok(());
        }
        // A record header takes at most 31 bytes, so this margin keeps blocks within their limit.
        if record.data.len() > BLOCK_BYTES_MAX - 64 {
            return Err(SegmentError::TooLarge(record.data.len()));
        }

        if self.block.len() + record.data.len() + 64 > BLOCK_BYTES && !self.block.is_empty() {
            self.close_block()?;
        }
        if self.block.is_empty() {
            self.block_start_offset = self.end;
            self.block_at_ms = record.at_ms;
        }

        // The clock can go backward, so the delta from the block's first timestamp is signed.
        encode_varint(zigzag(record.at_ms, self.block_at_ms), &mut self.block);
        self.block.push(u8::from(record.stderr) | (u8::from(record.dropped_bytes > 0) << 1));
        if record.dropped_bytes > 0 {
            encode_varint(record.dropped_bytes, &mut self.block);
        }
        encode_varint(record.data.len() as u64, &mut self.block);
        self.block.extend_from_slice(&record.data);

        let lines = record.data.iter().filter(|&&byte| byte == b'\n').count();
        self.block_lines += u32::try_from(lines).expect("a record is far below 4 GiB");
        self.lines += lines as u64;
        self.last_at_ms = record.at_ms;
        self.end = record.end();
        Ok(())
    }

    /// Returns the offset just past the last record.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Returns the number of newlines written so far.
    pub fn lines(&self) -> u64 {
        self.lines
    }

    /// Returns the timestamp of the last record.
    pub fn last_at_ms(&self) -> u64 {
        self.last_at_ms
    }

    /// Finishes the segment and returns its bytes.
    pub fn finish(mut self) -> Result<Bytes, SegmentError> {
        if !self.block.is_empty() {
            self.close_block()?;
        }

        let index_pos = to_u32(self.out.len());
        self.out.reserve_exact(self.index.len() + FOOTER_BYTES);
        self.out.extend_from_slice(&self.index);
        self.out.extend_from_slice(&self.end.to_le_bytes());
        for number in [index_pos, self.block_count, crc32c::crc32c(&self.index)] {
            self.out.extend_from_slice(&number.to_le_bytes());
        }
        self.out.extend_from_slice(&VERSION.to_le_bytes());
        self.out.extend_from_slice(END_MAGIC);
        Ok(self.out.into())
    }

    fn close_block(&mut self) -> Result<(), SegmentError> {
        let stored = self.zstd.compress(&self.block).map_err(compress_error)?;

        self.index.reserve(BLOCK_ENTRY_BYTES);
        for number in [self.block_start_offset, self.block_at_ms] {
            self.index.extend_from_slice(&number.to_le_bytes());
        }
        let pos = to_u32(self.out.len());
        let stored_len = to_u32(stored.len());
        let raw_len = to_u32(self.block.len());
        for number in [pos, stored_len, raw_len, self.block_lines, crc32c::crc32c(&stored)] {
            self.index.extend_from_slice(&number.to_le_bytes());
        }

        if (SMALL_BYTES..LARGE_CAPACITY_BYTES).contains(&(self.out.len() + stored.len())) {
            self.out.reserve_exact(LARGE_CAPACITY_BYTES - self.out.len());
        }
        self.out.extend_from_slice(&stored);
        self.block_count += 1;
        self.block.clear();
        self.block_lines = 0;
        Ok(())
    }
}

fn compress_error(error: std::io::Error) -> SegmentError {
    SegmentError::Compress(error.to_string())
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("a segment is sealed at a few MiB")
}

fn zigzag(at_ms: u64, base_ms: u64) -> u64 {
    let delta = at_ms.wrapping_sub(base_ms).cast_signed();
    ((delta << 1) ^ (delta >> 63)).cast_unsigned()
}
