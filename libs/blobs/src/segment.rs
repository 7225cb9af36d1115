//! Sealed log segments and their manifests. A segment holds log records in compressed blocks,
//! indexed by offset.
//!
//! Layout (version 1, little-endian):
//!
//! ```text
//! "RYSEGM" version:u16 | zstd blocks … | index: count × block | footer
//! block  = first:u64 at_ms:u64 pos:u32 stored:u32 raw:u32 lines:u32 crc32c:u32
//! footer = end:u64 index_pos:u32 count:u32 index_crc32c:u32 version:u16 "RYSEND"
//! record = at_ms_delta:varint flags:u8 [cut:varint] len:varint data     (inside a block)
//! ```
//!
//! Offsets count bytes of the worker's log. A record covers `len + cut` of them, where `cut` is its
//! [`SegmentRecord::dropped_bytes`].

mod manifest;
mod reader;
mod writer;

pub use manifest::{ManifestError, SegmentManifest, SegmentRef};
pub use reader::{Segment, SegmentRecords};
pub use writer::SegmentWriter;

use bytes::Bytes;

const MAGIC: &[u8; 6] = b"RYSEGM";
const END_MAGIC: &[u8; 6] = b"RYSEND";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 8;
const BLOCK_ENTRY_BYTES: usize = 8 + 8 + 4 * 5;
const FOOTER_BYTES: usize = 8 + 4 * 3 + 2 + 6;
/// The uncompressed size at which a block is closed.
const BLOCK_BYTES: usize = 256 << 10;
/// Maximum uncompressed size of a block, which also limits a single record's data.
const BLOCK_BYTES_MAX: usize = 8 << 20;

/// A piece of a worker's log, as received by the shim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentRecord {
    /// Offset of the first byte of `data` in the worker's log.
    pub offset: u64,
    /// Arrival time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    pub stderr: bool,
    pub data: Bytes,
    /// Number of bytes dropped directly after `data`, because of a quota or a lost disk.
    pub dropped_bytes: u64,
}

impl SegmentRecord {
    /// Returns the offset just past the record.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.data.len() as u64).saturating_add(self.dropped_bytes)
    }
}

/// An error writing or reading a segment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// A record does not start where the previous one ended.
    #[error("log record starts at offset {got}, expected {expected}")]
    Gap { expected: u64, got: u64 },
    /// A record exceeds the maximum block size.
    #[error("log record of {0} bytes exceeds the limit of {BLOCK_BYTES_MAX}")]
    TooLarge(usize),
    /// The data is corrupt or is not a segment.
    #[error("invalid log segment: {0}")]
    Malformed(&'static str),
    /// The format version is newer than this binary supports.
    #[error("unsupported segment format {0}; upgrade runyard")]
    Version(u16),
    /// zstd compression failed.
    #[error("cannot compress a log segment: {0}")]
    Compress(String),
}
