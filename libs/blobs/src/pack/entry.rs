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
    pub stored: u32,
    /// Uncompressed length in bytes.
    pub raw: u32,
    pub encoding: ChunkEncoding,
}

impl PackEntry {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.id.as_bytes());
        for number in [self.offset, self.stored, self.raw] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(match self.encoding {
            ChunkEncoding::Raw => 0,
            ChunkEncoding::Zstd => 1,
        });
    }

    pub(super) fn read(bytes: &[u8; ENTRY_BYTES]) -> Result<Self, PackError> {
        let number = |at: usize| {
            u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the slice is 4 bytes long"))
        };
        let id = Digest::from_slice(&bytes[..32]).expect("the slice is 32 bytes long");
        let (offset, stored, raw) = (number(32), number(36), number(40));
        let encoding = match bytes[44] {
            0 if stored == raw => ChunkEncoding::Raw,
            1 => ChunkEncoding::Zstd,
            _ => return Err(PackError::Malformed("an entry has an unknown encoding")),
        };
        if raw == 0 || stored == 0 || raw as usize > CHUNK_BYTES_MAX {
            return Err(PackError::Malformed("an entry has an invalid length"));
        }
        Ok(Self { id, offset, stored, raw, encoding })
    }
}

/// Decodes a stored chunk and verifies its digest.
pub fn decode_stored_chunk(entry: &PackEntry, stored: Bytes) -> Result<Bytes, PackError> {
    let data = unpack(entry, stored)?;
    if Digest::of(&data) != entry.id {
        let why = "digest mismatch";
        return Err(PackError::Corrupt { chunk: entry.id, why });
    }
    Ok(data)
}

/// Decodes a stored chunk and checks its length, but not its digest.
pub(crate) fn unpack(entry: &PackEntry, stored: Bytes) -> Result<Bytes, PackError> {
    let corrupt = |why| PackError::Corrupt { chunk: entry.id, why };
    if stored.len() != entry.stored as usize {
        return Err(corrupt("stored data is truncated"));
    }
    let data = match entry.encoding {
        ChunkEncoding::Raw => stored,
        ChunkEncoding::Zstd => zstd::bulk::decompress(&stored, entry.raw as usize)
            .map_err(|_| corrupt("decompression failed"))?
            .into(),
    };
    if data.len() != entry.raw as usize {
        return Err(corrupt("length mismatch"));
    }
    Ok(data)
}

/// Maximum size of a read that coalesces adjacent chunks.
pub(crate) const RUN_BYTES: u32 = 1 << 20;

/// Returns whether `next` can be read together with `run`: it follows directly in the same file,
/// and the total stays within `RUN_BYTES`.
pub(crate) fn joins<H: PartialEq>(run: &[(H, PackEntry)], next: &(H, PackEntry)) -> bool {
    let end = |entry: &PackEntry| u64::from(entry.offset) + u64::from(entry.stored);
    let (Some((home, first)), Some((_, last))) = (run.first(), run.last()) else { return true };
    next.0 == *home
        && u64::from(next.1.offset) == end(last)
        && end(&next.1) - u64::from(first.offset) <= u64::from(RUN_BYTES)
}

/// Compresses chunks when that saves enough space.
pub(crate) struct ChunkCompressor(zstd::bulk::Compressor<'static>);

impl std::fmt::Debug for ChunkCompressor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Squeezer")
    }
}

impl ChunkCompressor {
    const LEVEL: i32 = 1;
    /// For chunks of at least this size, a sample from the middle is tested for compressibility
    /// first.
    const PROBED_BYTES: usize = 32 << 10;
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
        if data.len() >= Self::PROBED_BYTES {
            let at = data.len() / 2;
            if self.gain(&data[at..at + Self::SAMPLE_BYTES]).is_none() {
                return raw;
            }
        }
        match self.gain(data) {
            Some(mut smaller) => {
                // The buffer has the uncompressed size, and lives as long as its pack.
                smaller.shrink_to_fit();
                (ChunkEncoding::Zstd, Cow::Owned(smaller))
            }
            None => raw,
        }
    }

    fn gain(&mut self, data: &[u8]) -> Option<Vec<u8>> {
        let out = self.0.compress(data).ok()?;
        (out.len() <= data.len() - data.len() / 16).then_some(out)
    }
}
