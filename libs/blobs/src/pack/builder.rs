//! Builds a pack from chunk slices, without concatenating them.

use std::io;

use bytes::Bytes;

use super::{
    ChunkCompressor, ChunkEncoding, END_MAGIC, ENTRY_BYTES, FOOTER_BYTES, HEADER_BYTES, MAGIC,
    PACK_BYTES_MAX, PACK_CHUNKS_MAX, PackEntry, PackId, VERSION,
};
use crate::chunk::Chunk;

/// A finished pack.
#[derive(Debug, Clone)]
pub struct Pack {
    pub id: PackId,
    pub index: Bytes,
    /// The pack's bytes in order, from header to footer.
    pub buffers: Vec<Bytes>,
    /// Total size of `buffers` in bytes.
    pub size: u64,
    pub entries: Vec<PackEntry>,
}

/// Collects chunks into a pack. Keeps the chunks' buffers alive instead of copying them.
#[derive(Debug)]
pub struct PackBuilder {
    compressor: ChunkCompressor,
    parts: Vec<Bytes>,
    data_end: usize,
    entries: Vec<PackEntry>,
}

impl PackBuilder {
    /// Creates an empty builder. Fails only if zstd cannot allocate memory.
    pub fn new() -> io::Result<Self> {
        let compressor = ChunkCompressor::new()?;
        Ok(Self {
            compressor,
            parts: vec![header().into()],
            data_end: HEADER_BYTES,
            entries: Vec::new(),
        })
    }

    /// Adds a chunk unless the pack would exceed [`PACK_BYTES_MAX`] or [`PACK_CHUNKS_MAX`]. Returns
    /// whether it was added.
    ///
    /// A chunk added twice is stored twice: deduplication is up to the caller.
    pub fn push(&mut self, chunk: &Chunk) -> bool {
        let (encoding, stored) = self.compressor.compress_if_smaller(&chunk.data);
        let trailer_bytes = (self.entries.len() + 1) * ENTRY_BYTES + FOOTER_BYTES;
        let fits = (self.data_end + stored.len() + trailer_bytes) as u64 <= PACK_BYTES_MAX;
        if !fits || self.entries.len() == PACK_CHUNKS_MAX {
            return false;
        }

        let stored = match encoding {
            ChunkEncoding::Raw => chunk.data.clone(),
            ChunkEncoding::Zstd => Bytes::from(stored.into_owned()),
        };
        self.entries.push(PackEntry {
            id: chunk.id,
            offset: to_u32(self.data_end),
            stored_len: to_u32(stored.len()),
            raw_len: to_u32(chunk.data.len()),
            encoding,
        });
        self.data_end += stored.len();
        self.parts.push(stored);
        true
    }

    /// Returns the stored size of the chunks added so far.
    pub fn stored_bytes(&self) -> usize {
        self.data_end - HEADER_BYTES
    }

    /// Returns whether the builder holds no chunks.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Finishes the pack and resets the builder.
    pub fn finish(&mut self) -> Pack {
        let entries = std::mem::take(&mut self.entries);
        let mut parts = std::mem::replace(&mut self.parts, vec![header().into()]);
        let index_offset = std::mem::replace(&mut self.data_end, HEADER_BYTES);

        let index = Bytes::from(encode_index(&entries));
        parts.push(index.clone());
        parts.push(encode_footer(index_offset, &index).into());
        let size = (index_offset + index.len() + FOOTER_BYTES) as u64;
        Pack { id: PackId::for_pack_index(&index), index, buffers: parts, size, entries }
    }
}

/// Encodes entries in the pack index format.
pub(crate) fn encode_index(entries: &[PackEntry]) -> Vec<u8> {
    let mut index = Vec::with_capacity(entries.len() * ENTRY_BYTES);
    for entry in entries {
        entry.write(&mut index);
    }
    index
}

/// Encodes the footer for an `index` that starts at offset `index_offset`.
pub(super) fn encode_footer(index_offset: usize, index: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(FOOTER_BYTES);
    let count = index.len() / ENTRY_BYTES;
    for number in [to_u32(index_offset), to_u32(count), crc32c::crc32c(index)] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(END_MAGIC);
    out
}

pub(super) fn header() -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&VERSION.to_le_bytes());
    out
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).expect("packs and chunks are far below 4 GiB")
}
