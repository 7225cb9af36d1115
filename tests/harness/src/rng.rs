//! Reproducible random numbers for tests.

/// A generator (splitmix64) whose seed is printed, so that a failure can be replayed with
/// `RUNYARD_TEST_SEED`.
#[derive(Debug)]
pub struct SeededRng(u64);

impl SeededRng {
    /// Creates a generator seeded from `RUNYARD_TEST_SEED`, or else from the clock.
    pub fn new() -> Self {
        let given = std::env::var("RUNYARD_TEST_SEED").ok().and_then(|text| text.parse().ok());
        let seed = given.unwrap_or_else(|| {
            let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
            now.map_or(1, |now| now.as_nanos() as u64)
        });
        println!("RUNYARD_TEST_SEED={seed}");
        Self(seed)
    }

    /// Creates a generator with a fixed seed, for numbers that are test data rather than timings.
    pub fn of(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a number in `low..high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        low + (z ^ (z >> 31)) % (high - low).max(1)
    }
}

impl Default for SeededRng {
    fn default() -> Self {
        Self::new()
    }
}
