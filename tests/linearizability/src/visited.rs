//! Which configurations the search has been at, in bounded memory.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};

/// What a slot of the set takes: the fingerprint and a byte of control.
const SLOT_BYTES: usize = size_of::<u128>() + 1;

/// Fingerprints of configurations.
///
/// A configuration (which operations took effect, and the state after them) is kept as 128 bits: that two of
/// 10^9 share them has a chance of 10^-21. Once the memory is used up nothing new is remembered; the search
/// may then look at things twice, but its answer stays right.
#[derive(Debug)]
pub(crate) struct VisitedSet {
    known: HashSet<u128, BuildHasherDefault<FingerprintHasher>>,
    limit: usize,
}

impl VisitedSet {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        // While the set grows, the old slots and twice as many new ones exist; 7 of 8 slots are used.
        let slots = memory_bytes / (3 * SLOT_BYTES);
        let table = if slots < 2 { 0 } else { 2 << slots.ilog2() };
        Self { known: HashSet::default(), limit: table / 8 * 7 }
    }

    /// Notes a configuration; says whether it was new, as far as is remembered.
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

/// The fingerprint of one operation; that of a set of them is their exclusive or.
pub(crate) fn of_operation(number: usize) -> u128 {
    of_state(&(u64::MAX, number))
}

/// Fingerprints are random already.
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
    fn a_full_memory_forgets_nothing_and_learns_nothing() {
        let mut seen = VisitedSet::new(4096);
        let fresh = (0..1000).filter(|number| seen.is_new(of_operation(*number))).count();
        assert_eq!(fresh, 1000);
        let kept = (0..1000).filter(|number| !seen.is_new(of_operation(*number))).count();
        assert_eq!(kept, seen.limit);
        assert!(seen.known.capacity() * SLOT_BYTES * 8 / 7 <= 4096, "{}", seen.known.capacity());
    }
}
