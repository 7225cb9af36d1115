//! References to the content of a file or large node: a chunk, a list of chunks, or a list of
//! lists.

use bytes::Bytes;
use runyard_types::Digest;

use super::TreeError;
use crate::chunk::{Chunk, ChunkRef};

/// Maximum number of chunks in one list.
pub const LIST_ENTRIES_MAX: usize = 4_096;
const REF_BYTES: usize = 36;
/// Maximum list depth. A list of lists covers one tebibyte of average-sized chunks.
pub(super) const LIST_LEVELS_MAX: u8 = 2;

/// A reference to content. `id` is the digest of a single chunk if `list_levels` is 0, of a list of
/// chunks if it is 1, and of a list of lists if it is 2.
///
/// Empty content has no list and the digest of the empty string; no chunk is stored for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ContentRef {
    /// Total size in bytes.
    pub size: u64,
    pub list_levels: u8,
    pub id: Digest,
}

impl ContentRef {
    /// Creates a reference to the concatenation of `chunks`. Appends any list chunks that it needs
    /// to `lists`.
    pub fn from_chunks(chunks: &[ChunkRef], lists: &mut Vec<Chunk>) -> Result<Self, TreeError> {
        let size = chunks.iter().map(|part| u64::from(part.len)).sum();
        match chunks {
            [] => Ok(Self { size: 0, list_levels: 0, id: Digest::of(&[]) }),
            [chunk] => Ok(Self { size, list_levels: 0, id: chunk.id }),
            _ if chunks.len() <= LIST_ENTRIES_MAX => {
                let list = encode_list(chunks);
                let id = list.id;
                lists.push(list);
                Ok(Self { size, list_levels: 1, id })
            }
            _ if chunks.len() <= LIST_ENTRIES_MAX * LIST_ENTRIES_MAX => {
                let inner: Vec<Chunk> = chunks.chunks(LIST_ENTRIES_MAX).map(encode_list).collect();
                let refs: Vec<ChunkRef> = inner.iter().map(Chunk::reference).collect();
                lists.extend(inner);
                let outer = encode_list(&refs);
                let id = outer.id;
                lists.push(outer);
                Ok(Self { size, list_levels: 2, id })
            }
            _ => {
                let limit = (LIST_ENTRIES_MAX * LIST_ENTRIES_MAX) as u64;
                Err(TreeError::TooLarge { unit: "chunks per file", limit })
            }
        }
    }
}

/// Encodes a chunk list in its canonical form: each chunk's digest and length.
pub(crate) fn encode_list(chunks: &[ChunkRef]) -> Chunk {
    Chunk::new(encode_refs(chunks))
}

/// Encodes a chunk list without hashing it, for storage in a cache.
pub(crate) fn encode_refs(chunks: &[ChunkRef]) -> Bytes {
    let mut out = Vec::with_capacity(chunks.len() * REF_BYTES);
    for part in chunks {
        out.extend_from_slice(part.id.as_bytes());
        out.extend_from_slice(&part.len.to_le_bytes());
    }
    out.into()
}

/// Decodes a chunk list, rejecting zero-length chunks.
pub(crate) fn decode_chunk_list(bytes: &Bytes) -> Result<Vec<ChunkRef>, &'static str> {
    let (entries, []) = bytes.as_chunks::<REF_BYTES>() else {
        return Err("a chunk list has an invalid length");
    };
    entries
        .iter()
        .map(|entry| {
            let (id, len) = entry.split_at(32);
            let id = Digest::from_slice(id).expect("32 bytes were split off");
            let len = u32::from_le_bytes(len.try_into().expect("four bytes are left"));
            if len == 0 {
                Err("a chunk list contains an empty chunk")
            } else {
                Ok(ChunkRef { id, len })
            }
        })
        .collect()
}

/// Decodes the output of [`encode_refs`].
pub(crate) fn decode_refs(bytes: &Bytes) -> Option<Vec<ChunkRef>> {
    decode_chunk_list(bytes).ok()
}
