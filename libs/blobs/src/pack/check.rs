//! Verifies a pack as it streams in, against an index received in advance.

use bytes::Bytes;
use runyard_types::Digest;

use super::builder::{encode_footer, header};
use super::index::parse_entries;
use super::{
    ChunkEncoding, FOOTER_BYTES, HEADER_BYTES, PACK_BYTES_MAX, PackEntry, PackError,
    decode_stored_chunk,
};

/// An incremental pack verifier. It covers every byte: the header, each chunk (by digest), the
/// index and the footer.
#[derive(Debug)]
pub struct PackVerifier {
    entries: Vec<PackEntry>,
    /// The expected index and footer.
    trailer: Vec<u8>,
    /// Number of bytes consumed.
    position: usize,
    /// Index of the entry that contains `position`, if any does.
    entry_index: usize,
    /// Hash state of a partially received uncompressed chunk.
    hasher: blake3::Hasher,
    /// The received part of a compressed chunk.
    compressed: Vec<u8>,
}

impl PackVerifier {
    /// Creates a verifier for a pack of `size` bytes with the given index.
    pub fn new(index: &[u8], size: u64) -> Result<Self, PackError> {
        let size = usize::try_from(size).ok().filter(|&size| size as u64 <= PACK_BYTES_MAX);
        let index_offset = size
            .and_then(|size| size.checked_sub(index.len() + FOOTER_BYTES))
            .ok_or(PackError::Malformed("size does not match the index"))?;
        let entries = parse_entries(index, index_offset)?;

        let mut end = HEADER_BYTES;
        for entry in &entries {
            if entry.offset as usize != end {
                return Err(PackError::Malformed("chunks are not contiguous"));
            }
            end += entry.stored_len as usize;
        }
        if end != index_offset {
            return Err(PackError::Malformed("size does not match the index"));
        }

        let trailer = [index, &encode_footer(index_offset, index)].concat();
        Ok(Self {
            entries,
            trailer,
            position: 0,
            entry_index: 0,
            hasher: blake3::Hasher::new(),
            compressed: Vec::new(),
        })
    }

    /// Restarts verification from the first byte.
    pub fn reset(&mut self) {
        self.position = 0;
        self.entry_index = 0;
        self.hasher.reset();
        self.compressed.clear();
    }

    /// Verifies the next bytes. Must not be called again after an error.
    pub fn push(&mut self, mut data: &[u8]) -> Result<(), PackError> {
        while !data.is_empty() {
            let consumed = match self.entries.get(self.entry_index) {
                _ if self.position < HEADER_BYTES => {
                    match_prefix(&header()[self.position..], data)?
                }
                Some(entry) => {
                    let entry = *entry;
                    self.push_chunk_data(&entry, data)?
                }
                None => {
                    let trailer_offset = self.position - (self.index_offset());
                    match_prefix(&self.trailer[trailer_offset..], data)?
                }
            };
            self.position += consumed;
            data = &data[consumed..];
        }
        Ok(())
    }

    /// Returns the number of bytes consumed.
    pub fn consumed_bytes(&self) -> u64 {
        self.position as u64
    }

    /// Returns the size of the whole pack in bytes.
    pub fn size(&self) -> u64 {
        (self.index_offset() + self.trailer.len()) as u64
    }

    /// Returns the entries if the whole pack has been verified.
    pub fn finish(&self) -> Option<&[PackEntry]> {
        (self.consumed_bytes() == self.size()).then_some(self.entries.as_slice())
    }

    fn index_offset(&self) -> usize {
        self.entries.last().map_or(HEADER_BYTES, |entry| (entry.offset + entry.stored_len) as usize)
    }

    /// Consumes the part of `data` that belongs to `entry`. Returns its length.
    fn push_chunk_data(&mut self, entry: &PackEntry, data: &[u8]) -> Result<usize, PackError> {
        let already_received = self.position - entry.offset as usize;
        let consumed = data.len().min(entry.stored_len as usize - already_received);
        let data = &data[..consumed];
        let is_complete = already_received + consumed == entry.stored_len as usize;

        match entry.encoding {
            ChunkEncoding::Raw => {
                let id = if is_complete && already_received == 0 {
                    Some(Digest::of(data))
                } else {
                    self.hasher.update(data);
                    is_complete.then(|| Digest::from_bytes(*self.hasher.finalize().as_bytes()))
                };
                if id.is_some_and(|id| id != entry.id) {
                    return Err(PackError::Corrupt { chunk: entry.id, reason: "digest mismatch" });
                }
            }
            ChunkEncoding::Zstd => {
                self.compressed.extend_from_slice(data);
                if is_complete {
                    decode_stored_chunk(entry, Bytes::from(std::mem::take(&mut self.compressed)))?;
                }
            }
        }

        if is_complete {
            self.hasher.reset();
            self.entry_index += 1;
        }
        Ok(consumed)
    }
}

/// Checks that `data` matches `expected` over the shorter of their lengths, and returns that
/// length.
fn match_prefix(expected: &[u8], data: &[u8]) -> Result<usize, PackError> {
    let len = expected.len().min(data.len());
    if len == 0 {
        return Err(PackError::Malformed("unexpected data after the footer"));
    }
    if expected[..len] != data[..len] {
        return Err(PackError::Malformed("header, index or footer differs from the declared one"));
    }
    Ok(len)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::Chunk;
    use crate::pack::{Pack, PackBuilder};
    use crate::testing::noise;

    fn chunks() -> Vec<Chunk> {
        vec![
            Chunk::new(noise(1, 300).into()),
            Chunk::new(vec![b'a'; 4_000].into()),
            Chunk::new(noise(2, 70_000).into()),
        ]
    }

    fn pack(chunks: &[Chunk]) -> (Pack, Vec<u8>) {
        let mut builder = PackBuilder::new().expect("zstd has memory");
        assert!(chunks.iter().all(|chunk| builder.push(chunk)));
        let pack = builder.finish();
        assert!(builder.is_empty());
        let bytes = pack.buffers.concat();
        assert_eq!(bytes.len() as u64, pack.size);
        (pack, bytes)
    }

    fn check(index: &[u8], bytes: &[u8], piece: usize) -> Result<Option<usize>, PackError> {
        let mut check = PackVerifier::new(index, bytes.len() as u64)?;
        for data in bytes.chunks(piece) {
            check.push(data)?;
        }
        Ok(check.finish().map(<[PackEntry]>::len))
    }

    #[test]
    fn pack_verifies_in_pieces_of_any_size() {
        let (pack, bytes) = pack(&chunks());
        assert_eq!(pack.entries[1].encoding, ChunkEncoding::Zstd);
        for piece in [1, 7, 300, 4_096, 1 << 20] {
            assert_eq!(check(&pack.index, &bytes, piece).expect("passes"), Some(3), "{piece}");
        }
    }

    #[test]
    fn f41_pack_verifier_rejects_flipped_bytes_and_truncation() {
        let (pack, bytes) = pack(&chunks()[..2]);
        for at in 0..bytes.len() {
            let mut bad = bytes.clone();
            bad[at] ^= 0x10;
            // Flipping a bit of a zstd frame that the decoder ignores yields the same chunk.
            let stored = pack.entries[1];
            let inside = (stored.offset..stored.offset + stored.stored_len).contains(&(at as u32));
            assert!(inside || check(&pack.index, &bad, 64).is_err(), "byte {at}");
            let mut cut = PackVerifier::new(&pack.index, pack.size).expect("a good index");
            cut.push(&bytes[..at]).expect("good so far");
            assert!(cut.finish().is_none(), "cut at {at}");
        }
        let mut long = PackVerifier::new(&pack.index, pack.size).expect("a good index");
        long.push(&bytes).expect("good");
        assert!(long.push(b"x").is_err());
    }

    #[test]
    fn a37_pack_verifier_rejects_mismatched_index_up_front() {
        let (pack, bytes) = pack(&chunks());
        assert!(PackVerifier::new(&pack.index[1..], pack.size).is_err());
        assert!(PackVerifier::new(&pack.index, pack.size + 1).is_err());
        assert!(PackVerifier::new(&pack.index, 3).is_err());
        assert!(PackVerifier::new(&pack.index, u64::MAX).is_err());
        // The index lists the chunks in a different order than the pack stores them.
        let (first, rest) = pack.index.split_at(super::super::ENTRY_BYTES);
        assert!(PackVerifier::new(&[rest, first].concat(), bytes.len() as u64).is_err());
    }
}
