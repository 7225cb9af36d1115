//! References to the content of a file or large node: a chunk, a list of chunks, or a list of
//! lists.

use bytes::Bytes;
use runyard_types::Digest;

use super::TreeError;
use crate::chunk::{CHUNK_BYTES_MAX, Chunk, ChunkRef};

/// Maximum number of data chunks in one list.
pub const LIST_ENTRIES_MAX: usize = 4_096;
pub(crate) const REF_BYTES: usize = 36;
/// Maximum list depth. A list of lists can be as large as any chunk, which covers over 64 TiB.
pub(super) const LIST_LEVELS_MAX: u8 = 2;

/// A reference to content. `id` is the digest of a single chunk if `list_levels` is 0, of a list of
/// chunks if it is 1, and of a list of lists if it is 2.
///
/// Empty content has no list and the digest of the empty string; no chunk is stored for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
        let mut builder = ContentBuilder::default();
        builder.extend(chunks, lists);
        builder.finish(lists)
    }
}

/// Makes a [`ContentRef`] from chunks as they arrive, and holds at most one list of them.
#[derive(Debug, Default)]
pub(crate) struct ContentBuilder {
    size: u64,
    unlisted: Vec<ChunkRef>,
    inner_lists: Vec<ChunkRef>,
}

impl ContentBuilder {
    /// Adds the next chunks, and appends the lists that are complete to `lists`.
    pub(crate) fn extend(&mut self, chunks: &[ChunkRef], lists: &mut Vec<Chunk>) {
        for chunk in chunks {
            if self.unlisted.len() == LIST_ENTRIES_MAX {
                self.end_list(lists);
            }
            self.size += u64::from(chunk.len);
            self.unlisted.push(*chunk);
        }
    }

    /// Appends the remaining lists to `lists`, and returns the reference.
    pub(crate) fn finish(mut self, lists: &mut Vec<Chunk>) -> Result<ContentRef, TreeError> {
        const INNER_LISTS_MAX: usize = CHUNK_BYTES_MAX / REF_BYTES;

        let (list_levels, id) = match (self.inner_lists.len(), self.unlisted.len()) {
            (0, 0) => (0, Digest::of(&[])),
            (0, 1) => (0, self.unlisted[0].id),
            (0, _) => (1, self.end_list(lists)),
            (1..INNER_LISTS_MAX, _) => {
                self.end_list(lists);
                self.unlisted = std::mem::take(&mut self.inner_lists);
                (2, self.end_list(lists))
            }
            _ => {
                let limit = (INNER_LISTS_MAX * LIST_ENTRIES_MAX) as u64;
                return Err(TreeError::TooLarge { unit: "chunks per file", limit });
            }
        };
        Ok(ContentRef { size: self.size, list_levels, id })
    }

    fn end_list(&mut self, lists: &mut Vec<Chunk>) -> Digest {
        let list = encode_list(&self.unlisted);
        let reference = list.reference();
        self.unlisted.clear();
        self.inner_lists.push(reference);
        lists.push(list);
        reference.id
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_built_in_pieces_has_the_canonical_lists() {
        let chunk = |n: u32| ChunkRef { id: Digest::of(&n.to_le_bytes()), len: 1 };
        for count in [2, 4_096, 4_097, 8_192] {
            let chunks = Vec::from_iter((0..count).map(chunk));
            let mut expected = Vec::from_iter(chunks.chunks(LIST_ENTRIES_MAX).map(encode_list));
            let list_levels = expected.len() as u8;
            if list_levels == 2 {
                expected.push(encode_list(&[expected[0].reference(), expected[1].reference()]));
            }

            let (mut builder, mut lists) = (ContentBuilder::default(), Vec::new());
            chunks.chunks(1_000).for_each(|piece| builder.extend(piece, &mut lists));
            let content = builder.finish(&mut lists).expect("it fits");
            let id = expected.last().expect("a list").id;
            assert_eq!(content, ContentRef { size: count.into(), list_levels, id });
            assert!(lists == expected, "{count}");
        }
    }
}
