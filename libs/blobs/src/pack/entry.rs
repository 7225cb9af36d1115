//! A pack's index entries: each chunk's location and encoding, and chunk compression and
//! decompression.

use std::borrow::Cow;
use std::io;

use bytes::Bytes;
use runyard_types::Digest;

use super::{ENTRY_BYTES, PackError};
use crate::chunk::CHUNK_BYTES_MAX;

/// How a chunk's bytes are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkEncoding {
    Raw,
    Zstd,
}

/// The index entry of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackEntry {
    pub id: Digest,
    /// Offset of the stored bytes in the file.
    pub offset: u32,
    /// Stored (possibly compressed) length in bytes.
    pub stored_len: u32,
    /// Uncompressed length in bytes.
    pub raw_len: u32,
    pub encoding: ChunkEncoding,
}

impl PackEntry {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.id.as_bytes());
        for number in [self.offset, self.stored_len, self.raw_len] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(match self.encoding {
            ChunkEncoding::Raw => 0,
            ChunkEncoding::Zstd => 1,
        });
    }

    pub(super) fn read(bytes: &[u8; ENTRY_BYTES]) -> Result<Self, PackError> {
        let u32_at = |position: usize| {
            u32::from_le_bytes(
                bytes[position..position + 4].try_into().expect("the slice is 4 bytes long"),
            )
        };
        let id = Digest::from_slice(&bytes[..32]).expect("the slice is 32 bytes long");
        let (offset, stored_len, raw_len) = (u32_at(32), u32_at(36), u32_at(40));
        let encoding = match bytes[44] {
            0 if stored_len == raw_len => ChunkEncoding::Raw,
            1 => ChunkEncoding::Zstd,
            _ => return Err(PackError::Malformed("an entry has an unknown encoding")),
        };

        if raw_len == 0 || stored_len == 0 || raw_len as usize > CHUNK_BYTES_MAX {
            return Err(PackError::Malformed("an entry has an invalid length"));
        }
        Ok(Self { id, offset, stored_len, raw_len, encoding })
    }
}

/// Decodes a stored chunk and verifies its digest.
pub fn decode_stored_chunk(entry: &PackEntry, stored: Bytes) -> Result<Bytes, PackError> {
    let data = decode_unverified_chunk(entry, stored)?;
    if Digest::of(&data) != entry.id {
        return Err(PackError::Corrupt { chunk: entry.id, reason: "digest mismatch" });
    }
    Ok(data)
}

/// Decodes a stored chunk and checks its length, but not its digest.
pub(crate) fn decode_unverified_chunk(
    entry: &PackEntry,
    stored: Bytes,
) -> Result<Bytes, PackError> {
    let corrupt = |reason| PackError::Corrupt { chunk: entry.id, reason };
    if stored.len() != entry.stored_len as usize {
        return Err(corrupt("stored data is truncated"));
    }

    let data = match entry.encoding {
        ChunkEncoding::Raw => stored,
        ChunkEncoding::Zstd => zstd::bulk::decompress(&stored, entry.raw_len as usize)
            .map_err(|_| corrupt("decompression failed"))?
            .into(),
    };
    if data.len() != entry.raw_len as usize {
        return Err(corrupt("length mismatch"));
    }
    Ok(data)
}

/// Maximum size of a read that coalesces adjacent chunks.
pub(crate) const COALESCED_READ_BYTES_MAX: u32 = 1 << 20;

/// Returns whether `next` can be read together with the adjacent chunks in `span`: it follows
/// directly in the same file `F`, and the total stays within `COALESCED_READ_BYTES_MAX`.
pub(crate) fn can_coalesce_read<F: PartialEq>(
    span: &[(F, PackEntry)],
    next: &(F, PackEntry),
) -> bool {
    let end = |entry: &PackEntry| u64::from(entry.offset) + u64::from(entry.stored_len);
    let (Some((file, first)), Some((_, last))) = (span.first(), span.last()) else { return true };
    let (next_file, next_entry) = next;
    next_file == file
        && u64::from(next_entry.offset) == end(last)
        && end(next_entry) - u64::from(first.offset) <= u64::from(COALESCED_READ_BYTES_MAX)
}

/// Compresses chunks when that saves enough space.
pub(crate) struct ChunkCompressor(zstd::bulk::Compressor<'static>);

impl std::fmt::Debug for ChunkCompressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ChunkCompressor")
    }
}

impl ChunkCompressor {
    const LEVEL: i32 = 1;
    /// For chunks of at least this size, a sample from the middle is tested for compressibility
    /// first.
    const SAMPLED_CHUNK_BYTES_MIN: usize = 32 << 10;
    const SAMPLE_BYTES: usize = 4 << 10;

    pub(crate) fn new() -> io::Result<Self> {
        zstd::bulk::Compressor::new(Self::LEVEL).map(Self)
    }

    /// Returns the bytes to store, compressed if that saves at least a sixteenth.
    pub(crate) fn compress_if_smaller<'a>(
        &mut self,
        data: &'a [u8],
    ) -> (ChunkEncoding, Cow<'a, [u8]>) {
        let raw = (ChunkEncoding::Raw, Cow::Borrowed(data));
        if data.len() < 128 {
            return raw;
        }
        if data.len() >= Self::SAMPLED_CHUNK_BYTES_MIN {
            let middle = data.len() / 2;
            if self.try_compress(&data[middle..middle + Self::SAMPLE_BYTES]).is_none() {
                return raw;
            }
        }

        match self.try_compress(data) {
            Some(mut compressed) => {
                // The buffer has the uncompressed size, and lives as long as its pack.
                compressed.shrink_to_fit();
                (ChunkEncoding::Zstd, Cow::Owned(compressed))
            }
            None => raw,
        }
    }

    fn try_compress(&mut self, data: &[u8]) -> Option<Vec<u8>> {
        let out = self.0.compress(data).ok()?;
        (out.len() <= data.len() - data.len() / 16).then_some(out)
    }
}
