//! The clocks of a machine: one that only goes on, and one that people set.

use crate::random::SimRng;

/// 2026-01-01: the simulation's time 0.
pub(crate) const START_MS: u64 = 1_767_225_600_000;
/// Per mille of the true time that a clock is too fast or too slow at most.
pub(crate) const RATE_OFF_MAX: u64 = 100;

#[derive(Debug, Clone, Copy)]
pub(crate) struct SimClock {
    /// Per mille of the true time.
    rate: u64,
    /// What the wall clock is ahead, in ms.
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

    /// How long it takes until the monotonic clock shows `ticks`.
    pub(crate) fn until(self, now: u64, ticks: u64) -> u64 {
        (ticks * 1_000).div_ceil(self.rate).saturating_sub(now)
    }

    /// Unix time in ms.
    pub(crate) fn wall(self, now: u64) -> u64 {
        (START_MS + now).saturating_add_signed(self.ahead)
    }

    /// Somebody sets it, not always well.
    pub(crate) fn jump(&mut self, random: &mut SimRng) {
        let far = *random.pick(&[0, 2_000, 60_000, 3_600_000]).unwrap_or(&0);
        self.ahead = random.below(2 * far + 1) as i64 - far as i64;
    }

    pub(crate) fn put_right(&mut self) {
        self.ahead = 0;
    }
}
