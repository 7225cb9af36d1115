//! A pool of read buffers, each reused once its last slice is dropped.
//!
//! Allocating fresh memory costs more than reading into it, because the kernel must fault in and
//! zero every page.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// A pool of equally sized buffers (blocks). Clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct BlockPool {
    size: usize,
    /// Maximum number of free blocks retained for reuse.
    max_free: usize,
    free: Arc<Mutex<Vec<Vec<u8>>>>,
}

/// A block that returns to its pool when dropped.
struct PooledBlock {
    bytes: Vec<u8>,
    pool: BlockPool,
}

impl BlockPool {
    /// Creates an empty pool of `size`-byte blocks that retains at most `max_free` free blocks.
    pub(crate) fn new(size: usize, max_free: usize) -> Self {
        Self { size, max_free, free: Arc::default() }
    }

    /// Returns an empty buffer with capacity for `capacity` bytes. Uses a pooled block unless that
    /// would be too small or at least twice as large as needed.
    pub(crate) fn take(&self, capacity: usize) -> Vec<u8> {
        if capacity > self.size || capacity <= self.size / 2 {
            return Vec::with_capacity(capacity);
        }
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        free.pop().unwrap_or_else(|| Vec::with_capacity(self.size))
    }

    /// Converts a filled buffer into `Bytes`. A pooled block returns to the pool when its last
    /// slice is dropped.
    pub(crate) fn freeze(&self, bytes: Vec<u8>) -> Bytes {
        if bytes.capacity() != self.size {
            return bytes.into();
        }
        Bytes::from_owner(PooledBlock { bytes, pool: self.clone() })
    }

    /// Returns the number of free blocks.
    #[cfg(test)]
    pub(crate) fn free(&self) -> usize {
        self.free.lock().expect("the lock is not poisoned").len()
    }
}

impl AsRef<[u8]> for PooledBlock {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBlock {
    fn drop(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        let mut free = self.pool.free.lock().unwrap_or_else(PoisonError::into_inner);
        if free.len() < self.pool.max_free {
            free.push(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_returns_to_pool_with_last_slice_and_other_sizes_are_not_pooled() {
        let pool = BlockPool::new(4_096, 16);
        let mut block = pool.take(4_000);
        block.extend_from_slice(b"hello world");
        let bytes = pool.freeze(block);
        let slice = bytes.slice(6..);
        drop(bytes);
        assert_eq!((&slice[..], pool.free()), (&b"world"[..], 0));
        drop(slice);
        assert_eq!(pool.free(), 1);
        let again = pool.take(4_096);
        assert!(again.is_empty() && again.capacity() == 4_096 && pool.free() == 0);
        drop(pool.freeze(pool.take(10)));
        drop(pool.freeze(pool.take(9_000)));
        assert_eq!(pool.free(), 0);
        let many: Vec<Bytes> = (0..40).map(|_| pool.freeze(pool.take(4_096))).collect();
        drop(many);
        assert_eq!(pool.free(), 16);
    }
}
