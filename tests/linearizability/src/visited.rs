//! A memory-bounded set of the configurations that the search has visited.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};

/// Size of a hash table slot: the fingerprint and one control byte.
const SLOT_BYTES: usize = size_of::<u128>() + 1;

/// Fingerprints of visited configurations.
///
/// A configuration (the linearized operations and the resulting state) is stored as 128 bits; the
/// probability of a collision among 10^9 is 10^-21. Once the memory limit is reached, nothing more
/// is inserted. The search may then revisit configurations, but its result stays correct.
#[derive(Debug)]
pub(crate) struct VisitedSet {
    known: HashSet<u128, BuildHasherDefault<FingerprintHasher>>,
    limit: usize,
}

impl VisitedSet {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        // During a resize, the old slots and twice as many new ones coexist. The load factor is
        // 7/8.
        let slots = memory_bytes / (3 * SLOT_BYTES);
        let table = if slots < 2 { 0 } else { 2 << slots.ilog2() };
        Self { known: HashSet::default(), limit: table / 8 * 7 }
    }

    /// Records a configuration if there is capacity. Returns `true` if it was not in the set.
    pub(crate) fn is_new(&mut self, fingerprint: u128) -> bool {
        if self.known.len() < self.limit {
            self.known.insert(fingerprint)
        } else {
            !self.known.contains(&fingerprint)
        }
    }
}

/// The fingerprint of a state.
pub(crate) fn of_state(state: &impl Hash) -> u128 {
    let half = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        state.hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(1) << 64 | half(2)
}

/// Returns the fingerprint of one operation. The fingerprint of a set is the XOR of its members'.
pub(crate) fn of_operation(number: usize) -> u128 {
    of_state(&(u64::MAX, number))
}

/// A pass-through hasher, since fingerprints are already uniformly distributed.
#[derive(Debug, Default)]
pub(crate) struct FingerprintHasher(u64);

impl Hasher for FingerprintHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }
    fn write_u128(&mut self, value: u128) {
        self.0 = (value >> 64) as u64 ^ value as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_visited_set_keeps_old_entries_and_adds_no_new_ones() {
        let mut seen = VisitedSet::new(4096);
        let fresh = (0..1000).filter(|number| seen.is_new(of_operation(*number))).count();
        assert_eq!(fresh, 1000);
        let kept = (0..1000).filter(|number| !seen.is_new(of_operation(*number))).count();
        assert_eq!(kept, seen.limit);
        assert!(seen.known.capacity() * SLOT_BYTES * 8 / 7 <= 4096, "{}", seen.known.capacity());
    }
}
