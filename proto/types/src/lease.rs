//! Leases of exclusive stages, which never have two attempts running at once: how long such a stage
//! may run without contact with the cluster, and when another attempt may start.

use crate::DurationMs;

/// The grace period that a stage has to exit after it is asked to stop.
pub const STAGE_GRACE: DurationMs = DurationMs(10_000);
/// The default time that a stage has to save a checkpoint before it is stopped.
pub const CHECKPOINT_GRACE: DurationMs = DurationMs(300_000);
/// The default lease of an exclusive stage.
pub const LEASE_DEFAULT: DurationMs = DurationMs(300_000);
/// The minimum lease, chosen so that four fifths of it equal the grace period plus 30 seconds. With
/// less, a brief disruption would stop the stage.
pub const LEASE_MIN: DurationMs = DurationMs((STAGE_GRACE.0 + 30_000) / 4 * 5);

/// Safety margin for noticing the deadline and for the kernel to clean up the killed processes.
const MARGIN_MS: u64 = 2_000;

/// Returns how long an exclusive stage may keep running after its node sent a heartbeat that the
/// cluster confirmed. The stage is then asked to stop, and is killed after `grace`.
///
/// The node uses only four fifths of the lease, while the cluster waits for all of it. The stage is
/// therefore gone before another attempt starts, even if the node's clock is 10% slow and the
/// cluster's is 10% fast.
pub fn lease_holds(lease: DurationMs, grace: DurationMs) -> DurationMs {
    DurationMs((lease.0 / 5 * 4).saturating_sub(grace.0).saturating_sub(MARGIN_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f22_lease_holder_stops_before_successor_starts_despite_10_percent_clock_drift() {
        for lease in [LEASE_MIN.0, 51_001, 60_000, LEASE_DEFAULT.0, 3_600_000, 86_400_000] {
            let asked = lease_holds(DurationMs(lease), STAGE_GRACE).0;
            assert!(asked + MARGIN_MS >= 30_000, "{lease} ms leave {asked} ms");
            // Convert to real time, assuming that the node's clock is slow and the cluster's is
            // fast.
            let gone = (asked + STAGE_GRACE.0 + MARGIN_MS) * 10 / 9;
            let next = lease * 10 / 11;
            assert!(gone < next, "{lease} ms: gone after {gone} ms, the next after {next} ms");
        }
        assert_eq!(lease_holds(DurationMs(1_000), STAGE_GRACE), DurationMs::ZERO);
    }
}
