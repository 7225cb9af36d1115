//! A compact set of chunks.

use std::collections::HashSet;

use runyard_types::Digest;

/// A set of chunks that stores the first 8 bytes of each digest.
///
/// It never misses a member, but may very rarely report a chunk that was not inserted. Collection
/// then keeps a chunk that it could have deleted.
#[derive(Debug, Default)]
pub struct ChunkSet(HashSet<u64>);

impl ChunkSet {
    /// Adds a chunk. Returns whether it was new.
    pub fn insert(&mut self, id: &Digest) -> bool {
        self.0.insert(prefix(id))
    }

    pub fn contains(&self, id: &Digest) -> bool {
        self.0.contains(&prefix(id))
    }
}

fn prefix(id: &Digest) -> u64 {
    u64::from_le_bytes(*id.as_bytes().first_chunk().expect("a digest has 32 bytes"))
}
