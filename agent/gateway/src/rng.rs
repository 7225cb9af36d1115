//! Random numbers for the request path.

use std::sync::atomic::{AtomicU64, Ordering};

/// A lock-free random number generator: an atomic counter hashed with SplitMix64.
#[derive(Debug)]
pub(crate) struct AtomicRng(AtomicU64);

impl AtomicRng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Returns a uniform random number in `0..bound`. The bias from the multiplication is less than
    /// 2⁻³² × `bound`.
    pub(crate) fn below(&self, bound: u32) -> u32 {
        let upper = self.next() >> 32;
        ((upper * u64::from(bound)) >> 32) as u32
    }

    pub(crate) fn next(&self) -> u64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut z = self.0.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}
