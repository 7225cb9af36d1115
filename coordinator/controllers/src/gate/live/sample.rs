//! Keeps a bounded sample of a model's captured rows.

use std::collections::BTreeMap;

/// A row's rank, such as its time, and a tie-breaker.
pub(super) type RowOrder = (u64, u64);

/// Returns a rank for an even sample. Golden-ratio hashing is independent of patterns in a batch.
pub(super) fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The `LIMIT` items that have the highest ranks.
#[derive(Debug)]
pub(super) struct Highest<T, const LIMIT: usize>(BTreeMap<RowOrder, T>);

impl<T, const LIMIT: usize> Default for Highest<T, LIMIT> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T, const LIMIT: usize> Highest<T, LIMIT> {
    pub(super) fn would_keep(&self, rank: RowOrder) -> bool {
        self.0.len() < LIMIT || self.0.first_key_value().is_some_and(|(lowest, _)| rank > *lowest)
    }

    pub(super) fn offer(&mut self, rank: RowOrder, item: impl FnOnce() -> T) {
        if self.would_keep(rank) {
            self.0.insert(rank, item());
        }
        if self.0.len() > LIMIT {
            self.0.pop_first();
        }
    }

    /// Returns the items, the lowest rank first.
    pub(super) fn items(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }
}
