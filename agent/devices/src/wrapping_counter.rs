//! Turns a driver counter that wraps around into a running total.

/// The running total of a counter that may be only 32 bits wide, such as NVML's PCIe byte counts.
/// Full wraps between two readings cannot be seen, so the total is a lower bound.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WrappingCounter {
    last: u64,
    total: u64,
}

impl WrappingCounter {
    /// Takes the next reading and returns the total, which never decreases.
    pub(crate) fn advance(&mut self, reading: u64) -> u64 {
        const MODULUS: u64 = 1 << 32;
        let increase = match reading.checked_sub(self.last) {
            Some(increase) => increase,
            None if self.last < MODULUS => MODULUS - self.last + reading,
            // A wider counter has restarted.
            None => reading,
        };
        (self.last, self.total) = (reading, self.total.saturating_add(increase));
        self.total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_continues_across_wraps_and_restarts() {
        const TURN: u64 = 1 << 32;
        let totals = |readings: [u64; 4]| {
            let mut counter = WrappingCounter::default();
            readings.map(|reading| counter.advance(reading))
        };
        assert_eq!(totals([5, TURN - 1, 2, 1]), [5, TURN - 1, TURN + 2, 2 * TURN + 1]);
        assert_eq!(totals([0, 9 * TURN, 3, 3]), [0, 9 * TURN, 9 * TURN + 3, 9 * TURN + 3]);
    }
}
