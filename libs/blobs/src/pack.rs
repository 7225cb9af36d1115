//! The pack format: many chunks in one file of at most [`PACK_BYTES_MAX`], named by the BLAKE3
//! digest of its index.
//!
//! Layout (version 1, little-endian):
//!
//! ```text
//! "RYPACK" version:u16 | stored chunks … | index: count × entry | footer
//! entry  = digest:32 offset:u32 stored:u32 raw:u32 encoding:u8
//! footer = index_offset:u32 count:u32 index_crc32c:u32 version:u16 "RYPEND"
//! ```

mod builder;
mod check;
mod entry;
mod id;
mod index;

pub use builder::{Pack, PackBuilder};
pub use check::PackVerifier;
pub use entry::{ChunkEncoding, PackEntry, decode_stored_chunk};
pub use id::PackId;
pub use index::read_index;

pub(crate) use builder::encode_index;
pub(crate) use entry::{
    COALESCED_READ_BYTES_MAX, ChunkCompressor, can_coalesce_read, decode_unverified_chunk,
};
pub(crate) use index::{decode_index, read_index_via_ranges, verify_pack};

/// Maximum size of a pack, in bytes.
pub const PACK_BYTES_MAX: u64 = 64 << 20;
/// The size at which an uploader finishes a pack. It is a quarter of the maximum, to bound memory
/// use (up to nine packs may be in flight) and the tail of an upload, when only the last pack is
/// being sent.
pub const PACK_BYTES_TARGET: usize = 16 << 20;

/// Maximum chunks per pack, so that the index (45 bytes per chunk) fits in one message.
pub const PACK_CHUNKS_MAX: usize = 32_768;

const MAGIC: &[u8; 6] = b"RYPACK";
const END_MAGIC: &[u8; 6] = b"RYPEND";
const VERSION: u16 = 1;
const HEADER_BYTES: usize = 8;
const ENTRY_BYTES: usize = 32 + 4 + 4 + 4 + 1;
const FOOTER_BYTES: usize = 4 + 4 + 4 + 2 + 6;

/// Returns the size of a pack whose chunks have a total stored size of `entry_bytes`.
pub(crate) fn pack_size(chunk_count: u32, entry_bytes: u32) -> u64 {
    (HEADER_BYTES + chunk_count as usize * ENTRY_BYTES + FOOTER_BYTES) as u64
        + u64::from(entry_bytes)
}

/// An error reading or verifying a pack or chunk.
#[derive(Debug, thiserror::Error)]
pub enum PackError {
    /// The file could not be read.
    #[error("cannot read the pack")]
    Io(#[from] std::io::Error),
    /// The file is not a pack, or is torn.
    #[error("invalid pack: {0}")]
    Malformed(&'static str),
    /// The format version is newer than this binary supports.
    #[error("unsupported pack format {0}; upgrade runyard")]
    Version(u16),
    /// A chunk's data does not match its digest.
    #[error("chunk {chunk} is corrupt: {reason}")]
    Corrupt { chunk: runyard_types::Digest, reason: &'static str },
}
