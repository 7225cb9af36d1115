//! The recent mean of a revision's concurrent requests, by which the leader scales it.

use std::time::Instant;

/// The number of ticks of the gateway's periodic timer that the mean covers.
const MEAN_TICKS: usize = 4;
/// The number of ticks for which any request counts. They span two reports, so that none misses it.
const TICKS: usize = 9;

#[derive(Debug)]
pub(crate) struct ConcurrencyMeter {
    concurrency: u64,
    changed_at: Instant,
    /// The integral of the concurrency up to `changed_at`, in nanoseconds.
    integral: u128,
    /// The time and the integral at each recent tick, oldest first.
    ticks: [(Instant, u128); TICKS],
}

impl ConcurrencyMeter {
    pub(crate) fn new(now: Instant) -> Self {
        Self { concurrency: 0, changed_at: now, integral: 0, ticks: [(now, 0); TICKS] }
    }

    pub(crate) fn set(&mut self, concurrency: u64, now: Instant) {
        self.integral = self.integral_at(now);
        // Threads read the clock before they take the lock, so times can arrive out of order.
        (self.concurrency, self.changed_at) = (concurrency, self.changed_at.max(now));
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        self.ticks.rotate_left(1);
        self.ticks[TICKS - 1] = (now, self.integral_at(now));
    }

    /// Returns the mean, rounded up. It is at least 1 after any request, however short.
    pub(crate) fn mean(&self, now: Instant) -> u32 {
        let (start, integral_at_start) = self.ticks[TICKS - MEAN_TICKS];
        let integral = self.integral_at(now).saturating_sub(integral_at_start);
        let mean = integral.div_ceil((now - start).as_nanos().max(1));
        let had_request = self.integral_at(now) > self.ticks[0].1;
        mean.max(had_request.into()).try_into().unwrap_or(u32::MAX)
    }

    fn integral_at(&self, now: Instant) -> u128 {
        self.integral + u128::from(self.concurrency) * (now - self.changed_at).as_nanos()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn mean_is_weighted_by_time_and_shows_a_request_for_two_seconds() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut meter = ConcurrencyMeter::new(start);
        meter.set(10, at(0));
        meter.set(0, at(100));
        let means = [250, 500, 750, 1_000, 1_250, 1_500, 1_750, 2_000, 2_250].map(|ms| {
            meter.tick(at(ms));
            meter.mean(at(ms))
        });
        assert_eq!(means, [4, 2, 2, 1, 1, 1, 1, 1, 0]);
    }
}
