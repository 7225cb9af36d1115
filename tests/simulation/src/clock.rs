//! A simulated machine's clocks: a monotonic clock, and a wall clock that can jump.

use crate::random::SimRng;

/// Unix time of simulation time 0: 2026-01-01.
pub(crate) const START_MS: u64 = 1_767_225_600_000;
/// Maximum clock drift, in per mille of true time.
pub(crate) const RATE_OFF_MAX: u64 = 100;

#[derive(Debug, Clone, Copy)]
pub(crate) struct SimClock {
    /// Clock rate, in per mille of true time.
    rate: u64,
    /// How far the wall clock is ahead, in ms.
    ahead: i64,
}

impl SimClock {
    pub(crate) fn draw(random: &mut SimRng) -> Self {
        let off = *random.pick(&[0, 1, RATE_OFF_MAX]).unwrap_or(&0);
        Self { rate: random.between(1_000 - off, 1_000 + off), ahead: 0 }
    }

    /// Monotonic time in ms.
    pub(crate) fn ticks(self, now: u64) -> u64 {
        now * self.rate / 1_000
    }

    /// Returns the true time remaining until the monotonic clock reaches `ticks`.
    pub(crate) fn until(self, now: u64, ticks: u64) -> u64 {
        (ticks * 1_000).div_ceil(self.rate).saturating_sub(now)
    }

    /// Unix time in ms.
    pub(crate) fn wall(self, now: u64) -> u64 {
        (START_MS + now).saturating_add_signed(self.ahead)
    }

    /// Sets the wall clock to a random offset from true time.
    pub(crate) fn jump(&mut self, random: &mut SimRng) {
        let far = *random.pick(&[0, 2_000, 60_000, 3_600_000]).unwrap_or(&0);
        self.ahead = random.below(2 * far + 1) as i64 - far as i64;
    }

    pub(crate) fn put_right(&mut self) {
        self.ahead = 0;
    }
}
