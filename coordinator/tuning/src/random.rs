//! Seeded random numbers. Each purpose and trial has its own generator, so that trial 7 is the same
//! whether or not trials 0 to 6 were sampled, and a new hyperparameter does not move the others.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use runyard_types::Digest;

#[derive(Debug)]
pub(crate) struct TrialRng(ChaCha8Rng);

impl TrialRng {
    pub(crate) fn new(seed: u64, purpose: &str, trial: u32) -> Self {
        let text = [&seed.to_le_bytes(), purpose.as_bytes()].concat();
        let mut generator = ChaCha8Rng::from_seed(*Digest::of(&text).as_bytes());
        generator.set_stream(u64::from(trial));
        Self(generator)
    }

    /// Draws uniformly from `[0, 1)`.
    pub(crate) fn uniform(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    /// Draws uniformly from `0..count`.
    pub(crate) fn below(&mut self, count: usize) -> usize {
        (self.uniform() * count as f64) as usize
    }

    pub(crate) fn bits(&mut self) -> u32 {
        self.0.next_u32()
    }
}

/// Returns the seed for the training code of a trial or a confirmation run. It is below 2^31, which
/// every library accepts, and differs for each number of one sweep.
pub fn trial_seed(sweep_seed: u64, trial: u32) -> u32 {
    TrialRng::new(sweep_seed, "trial seed", 0).bits().wrapping_add(trial) & (u32::MAX >> 1)
}
