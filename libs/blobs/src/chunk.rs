//! Content-defined chunking. A chunk is a byte range identified by its BLAKE3 digest.
//!
//! A file of up to [`UNSPLIT_FILE_BYTES_MAX`] is a single chunk. Larger files are split by
//! FastCDC, whose boundaries depend on the content, so an insertion changes only the chunks around
//! it.

use std::io::{self, Read};

use bytes::Bytes;
use fastcdc::v2020::FastCDC;
use runyard_types::Digest;

use crate::blocks::BlockPool;

/// Files up to this size are stored as a single chunk.
pub const UNSPLIT_FILE_BYTES_MAX: usize = 256 << 10;
/// Minimum, average and maximum chunk size for larger files, in bytes.
///
/// FastCDC does not search for a boundary within the minimum size. With 48 KiB it skips half of all
/// bytes; in exchange, a changed file uploads an eighth more than with a 16 KiB minimum.
pub const CHUNK_MIN_AVG_MAX_BYTES: [usize; 3] = [48 << 10, 64 << 10, 256 << 10];
/// The largest chunk that any component accepts. File chunks are much smaller, but an uploaded
/// segment of a worker's log may be a single chunk.
pub const CHUNK_BYTES_MAX: usize = 16 << 20;

/// Size of the blocks in which input is read and chunked. A chunk is a slice of its block, not a
/// copy.
pub(crate) const BLOCK_BYTES: usize = 2 << 20;

/// The digest and length of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ChunkRef {
    pub id: Digest,
    /// Length in bytes; never zero.
    pub len: u32,
}

/// A chunk's digest and data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    pub id: Digest,
    pub data: Bytes,
}

impl Chunk {
    /// Creates a chunk by hashing `data`.
    pub fn new(data: Bytes) -> Self {
        Self { id: Digest::of(&data), data }
    }

    /// Returns the chunk's digest and length.
    pub fn reference(&self) -> ChunkRef {
        let len = u32::try_from(self.data.len()).expect("a chunk is at most CHUNK_BYTES_MAX long");
        ChunkRef { id: self.id, len }
    }
}

/// Splits a stream into chunks, in order, using at most two blocks of memory.
pub struct Chunker<R> {
    source: R,
    pool: BlockPool,
    block: Bytes,
    position: usize,
    read_bytes: u64,
    is_first_chunk: bool,
    is_at_eof: bool,
}

impl<R> std::fmt::Debug for Chunker<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Chunker").field("read_bytes", &self.read_bytes).finish_non_exhaustive()
    }
}

impl<R: Read> Chunker<R> {
    /// Creates a chunker that reads `source`. `size_hint` (in bytes) only sizes the first buffer.
    pub fn new(source: R, size_hint: u64) -> io::Result<Self> {
        Self::with_pool(source, size_hint, BlockPool::new(BLOCK_BYTES, 0))
    }

    /// Creates a chunker that takes its blocks from `pool`, which several chunkers may share.
    pub(crate) fn with_pool(source: R, size_hint: u64, pool: BlockPool) -> io::Result<Self> {
        let block = Bytes::new();
        let mut this = Self {
            source,
            pool,
            block,
            position: 0,
            read_bytes: 0,
            is_first_chunk: true,
            is_at_eof: false,
        };
        // Request one byte more than expected, so that the first read reaches EOF. There is no
        // minimum: the chunk keeps its buffer alive, and a pack can hold 32,768 tiny files.
        let capacity = usize::try_from(size_hint).unwrap_or(BLOCK_BYTES).saturating_add(1);
        this.refill(capacity.min(BLOCK_BYTES))?;
        Ok(this)
    }

    /// Returns the number of bytes read from the source so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes
    }

    /// Returns the next chunk, or `None` at the end of the stream.
    pub fn next_chunk(&mut self) -> io::Result<Option<Chunk>> {
        if !self.is_at_eof && self.block.len() - self.position < CHUNK_MIN_AVG_MAX_BYTES[2] {
            self.refill(BLOCK_BYTES)?;
        }
        let remaining_bytes = self.block.len() - self.position;
        if remaining_bytes == 0 {
            return Ok(None);
        }

        let is_single_chunk =
            self.is_first_chunk && self.is_at_eof && remaining_bytes <= UNSPLIT_FILE_BYTES_MAX;
        let end =
            if is_single_chunk { self.block.len() } else { self.next_boundary(remaining_bytes) };
        self.is_first_chunk = false;
        let data = self.block.slice(self.position..end);
        self.position = end;
        Ok(Some(Chunk::new(data)))
    }

    fn next_boundary(&self, remaining_bytes: usize) -> usize {
        let [min, average, max] = CHUNK_MIN_AVG_MAX_BYTES;
        let cutter = FastCDC::new(&self.block, min, average, max);
        let (_hash, boundary) = cutter.cut(self.position, remaining_bytes);
        boundary
    }

    /// Copies the remaining unchunked bytes into a new block and fills it from the source.
    fn refill(&mut self, capacity: usize) -> io::Result<()> {
        let rest = &self.block[self.position..];
        let mut block = self.pool.take(capacity.max(rest.len() + 1));
        block.extend_from_slice(rest);

        let free_bytes = block.capacity() - block.len();
        let filled_bytes = (&mut self.source).take(free_bytes as u64).read_to_end(&mut block)?;
        self.read_bytes += filled_bytes as u64;
        self.is_at_eof = filled_bytes < free_bytes;

        self.block = self.pool.freeze(block);
        self.position = 0;
        Ok(())
    }
}

/// Splits an in-memory buffer into chunks.
pub fn split_into_chunks(data: Bytes) -> Vec<Chunk> {
    if data.is_empty() {
        return Vec::new();
    }
    if data.len() <= UNSPLIT_FILE_BYTES_MAX {
        return vec![Chunk::new(data)];
    }
    let [min, average, max] = CHUNK_MIN_AVG_MAX_BYTES;
    FastCDC::new(&data, min, average, max)
        .map(|cut| Chunk::new(data.slice(cut.offset..cut.offset + cut.length)))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::noise;

    fn cut_stream(data: &[u8], hint: u64) -> Vec<Chunk> {
        let mut chunker = Chunker::new(data, hint).expect("memory can be read");
        let mut chunks = Vec::new();
        while let Some(chunk) = chunker.next_chunk().expect("memory can be read") {
            chunks.push(chunk);
        }
        assert_eq!(chunker.read_bytes(), data.len() as u64);
        chunks
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn stream_chunking_matches_in_memory_chunking_for_any_size_hint(
            len in prop_oneof![0usize..2_000, 200_000usize..300_000, 1_900_000usize..5_000_000],
            hint in prop_oneof![Just(0u64), 1u64..10_000_000],
            seed: u64,
        ) {
            let data = noise(seed, len);
            let chunks = cut_stream(&data, hint);
            prop_assert_eq!(&chunks, &split_into_chunks(data.clone().into()));
            let joined: Vec<u8> = chunks.iter().map(|c| &c.data[..]).collect::<Vec<_>>().concat();
            prop_assert_eq!(joined, data);
        }
    }

    #[test]
    fn block_is_reused_only_after_all_its_chunks_are_dropped() {
        let (first, second) = (noise(1, 3 * BLOCK_BYTES), noise(2, 3 * BLOCK_BYTES));
        let pool = BlockPool::new(BLOCK_BYTES, 9);
        let cut = |data: &[u8]| {
            let mut chunker =
                Chunker::with_pool(data, data.len() as u64, pool.clone()).expect("reads");
            std::iter::from_fn(|| chunker.next_chunk().expect("reads")).collect::<Vec<Chunk>>()
        };
        let held = cut(&first);
        assert_eq!(pool.free(), 0, "all of it is held");
        let other = cut(&second);
        assert_eq!(held, split_into_chunks(first.into()));
        drop(held);
        assert!(pool.free() >= 3, "{} blocks came back", pool.free());
        assert_eq!(other, split_into_chunks(second.clone().into()));
        drop(other);
        assert_eq!(cut(&second), split_into_chunks(second.into()));
    }

    #[test]
    fn chunk_sizes_stay_within_limits() {
        let chunks = cut_stream(&noise(7, 20 << 20), 0);
        let (last, others) = chunks.split_last().expect("there are chunks");
        assert!(others.iter().all(|c| {
            (CHUNK_MIN_AVG_MAX_BYTES[0]..=CHUNK_MIN_AVG_MAX_BYTES[2]).contains(&c.data.len())
        }));
        assert!(last.data.len() <= CHUNK_MIN_AVG_MAX_BYTES[2]);
        let average = (20 << 20) / chunks.len();
        assert!((48 << 10..112 << 10).contains(&average), "average {average}");
    }

    #[test]
    fn rewriting_one_percent_changes_few_chunks() {
        // Mirrors the comparison with other tools: 1% of the bytes are overwritten in scattered 64
        // KiB ranges.
        let mut data = noise(1, 64 << 20);
        let before: std::collections::BTreeSet<_> =
            split_into_chunks(data.clone().into()).iter().map(|c| c.id).collect();
        for run in 0..10_u64 {
            let at = (run * 6_700_417) as usize % (data.len() - (64 << 10));
            data[at..at + (64 << 10)].copy_from_slice(&noise(100 + run, 64 << 10));
        }
        let again: usize = split_into_chunks(data.into())
            .iter()
            .filter(|c| !before.contains(&c.id))
            .map(|c| c.data.len())
            .sum();
        assert!(again < 4 * 10 * (64 << 10), "{again} bytes are stored again for {}", 640 << 10);
    }

    #[test]
    fn prepending_a_byte_keeps_later_chunk_boundaries() {
        let data = noise(3, 8 << 20);
        let before: std::collections::BTreeSet<_> =
            split_into_chunks(data.clone().into()).iter().map(|c| c.id).collect();
        let shifted: Vec<u8> = [b"x".as_slice(), &data].concat();
        let fresh =
            split_into_chunks(shifted.into()).iter().filter(|c| !before.contains(&c.id)).count();
        assert!(fresh <= 4, "{fresh} chunks changed");
    }
}
