//! Recently read blocks of packs in a bucket.
//!
//! Tree nodes and manifests are small and lie next to each other, so one request for a block serves
//! many reads. Packs never change, and every chunk is verified after it is read, also from here.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

/// The size of a block. Blocks start at multiples of it, and a pack's last block is shorter.
pub(super) const CACHE_BLOCK_BYTES: u32 = 512 << 10;
/// Counted for each block in addition to its data, so that tiny packs are bounded too.
const OVERHEAD_BYTES: usize = 512;

/// A file's name and a block's number in it.
type BlockKey = (String, u32);

/// Evicts the least recently used blocks first.
pub(super) struct BlockCache {
    bytes_max: usize,
    bytes: usize,
    use_counter: u64,
    /// Each block's last use and data.
    blocks: HashMap<BlockKey, (u64, Bytes)>,
    by_last_use: BTreeMap<u64, BlockKey>,
}

impl BlockCache {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            use_counter: 0,
            blocks: HashMap::new(),
            by_last_use: BTreeMap::new(),
        }
    }

    pub(super) fn get(&mut self, name: &str, number: u32) -> Option<Bytes> {
        let key = (name.to_owned(), number);
        let (last_use, data) = self.blocks.get_mut(&key)?;
        self.use_counter += 1;
        self.by_last_use.remove(last_use);
        *last_use = self.use_counter;
        self.by_last_use.insert(self.use_counter, key);
        Some(data.clone())
    }

    pub(super) fn insert(&mut self, name: &str, number: u32, data: Bytes) {
        let key = (name.to_owned(), number);
        self.remove(&key);
        self.use_counter += 1;
        self.bytes += data.len() + OVERHEAD_BYTES;
        self.by_last_use.insert(self.use_counter, key.clone());
        self.blocks.insert(key, (self.use_counter, data));

        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_last_use.pop_first()
        {
            self.remove(&oldest);
        }
    }

    pub(super) fn remove_file(&mut self, name: &str) {
        // `key.1` counts through all block numbers that a pack can have.
        let mut key = (name.to_owned(), 0);
        while u64::from(key.1 * CACHE_BLOCK_BYTES) < crate::pack::PACK_BYTES_MAX {
            self.remove(&key);
            key.1 += 1;
        }
    }

    fn remove(&mut self, key: &BlockKey) {
        if let Some((last_use, data)) = self.blocks.remove(key) {
            self.by_last_use.remove(&last_use);
            self.bytes -= data.len() + OVERHEAD_BYTES;
        }
    }
}

impl std::fmt::Debug for BlockCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlockCache").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_cache_evicts_the_least_recently_used_block() {
        let mut cache = BlockCache::new(3 * (100 + OVERHEAD_BYTES));
        for number in 0..5 {
            cache.insert("a", number, vec![0; 100].into());
            assert!(cache.get("a", 0).is_some());
        }
        let cached_blocks: Vec<u32> =
            (0..5).filter(|number| cache.get("a", *number).is_some()).collect();
        assert_eq!(cached_blocks, [0, 3, 4]);
        cache.remove_file("a");
        assert_eq!((cache.bytes, cache.by_last_use.len()), (0, 0));
    }
}
