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
    tail: Vec<u8>,
    /// Number of bytes consumed.
    at: usize,
    /// Index of the entry that contains `at`, if any does.
    next: usize,
    /// Hash state of a partially received uncompressed chunk.
    hasher: blake3::Hasher,
    /// The received part of a compressed chunk.
    held: Vec<u8>,
}

impl PackVerifier {
    /// Creates a verifier for a pack of `size` bytes with the given index.
    pub fn new(index: &[u8], size: u64) -> Result<Self, PackError> {
        let size = usize::try_from(size).ok().filter(|&size| size as u64 <= PACK_BYTES_MAX);
        let index_at = size
            .and_then(|size| size.checked_sub(index.len() + FOOTER_BYTES))
            .ok_or(PackError::Malformed("size does not match the index"))?;
        let entries = parse_entries(index, index_at)?;
        let mut end = HEADER_BYTES;
        for entry in &entries {
            if entry.offset as usize != end {
                return Err(PackError::Malformed("chunks are not contiguous"));
            }
            end += entry.stored as usize;
        }
        if end != index_at {
            return Err(PackError::Malformed("size does not match the index"));
        }
        let tail = [index, &encode_footer(index_at, index)].concat();
        let (hasher, held) = (blake3::Hasher::new(), Vec::new());
        Ok(Self { entries, tail, at: 0, next: 0, hasher, held })
    }

    /// Restarts verification from the first byte.
    pub fn reset(&mut self) {
        (self.at, self.next) = (0, 0);
        self.hasher.reset();
        self.held.clear();
    }

    /// Verifies the next bytes. Must not be called again after an error.
    pub fn push(&mut self, mut data: &[u8]) -> Result<(), PackError> {
        while !data.is_empty() {
            let taken = match self.entries.get(self.next) {
                _ if self.at < HEADER_BYTES => expect(&header()[self.at..], data)?,
                Some(entry) => {
                    let entry = *entry;
                    self.chunk(&entry, data)?
                }
                None => {
                    let from = self.at - (self.index_at());
                    expect(&self.tail[from..], data)?
                }
            };
            self.at += taken;
            data = &data[taken..];
        }
        Ok(())
    }

    /// Returns the number of bytes consumed.
    pub fn seen(&self) -> u64 {
        self.at as u64
    }

    /// Returns the size of the whole pack in bytes.
    pub fn size(&self) -> u64 {
        (self.index_at() + self.tail.len()) as u64
    }

    /// Returns the entries if the whole pack has been verified.
    pub fn finish(&self) -> Option<&[PackEntry]> {
        (self.seen() == self.size()).then_some(self.entries.as_slice())
    }

    fn index_at(&self) -> usize {
        self.entries.last().map_or(HEADER_BYTES, |entry| (entry.offset + entry.stored) as usize)
    }

    /// Consumes the part of `data` that belongs to `entry`. Returns its length.
    fn chunk(&mut self, entry: &PackEntry, data: &[u8]) -> Result<usize, PackError> {
        let before = self.at - entry.offset as usize;
        let taken = data.len().min(entry.stored as usize - before);
        let (data, whole) = (&data[..taken], before + taken == entry.stored as usize);
        match entry.encoding {
            ChunkEncoding::Raw => {
                let id = if whole && before == 0 {
                    Some(Digest::of(data))
                } else {
                    self.hasher.update(data);
                    whole.then(|| Digest::from_bytes(*self.hasher.finalize().as_bytes()))
                };
                if id.is_some_and(|id| id != entry.id) {
                    let why = "digest mismatch";
                    return Err(PackError::Corrupt { chunk: entry.id, why });
                }
            }
            ChunkEncoding::Zstd => {
                self.held.extend_from_slice(data);
                if whole {
                    decode_stored_chunk(entry, Bytes::from(std::mem::take(&mut self.held)))?;
                }
            }
        }
        if whole {
            self.hasher.reset();
            self.next += 1;
        }
        Ok(taken)
    }
}

/// Checks that `data` matches `expected` over the shorter of their lengths, and returns that
/// length.
fn expect(expected: &[u8], data: &[u8]) -> Result<usize, PackError> {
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
        let bytes = pack.parts.concat();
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
            let inside = (stored.offset..stored.offset + stored.stored).contains(&(at as u32));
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
