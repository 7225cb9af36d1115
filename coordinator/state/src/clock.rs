//! The state's clock, which is derived from the timestamps of log entries.

use runyard_planted::{Bug, planted};
use runyard_types::{DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

/// The time at which the leader proposed an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryTimestamp {
    /// The leader's wall clock.
    pub wall: TimestampMs,
    /// Monotonic time since the leader's previous entry, or zero for its first.
    pub delta: DurationMs,
}

/// The replicated clock. It advances only with the timestamps of applied entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateClock {
    /// Wall time for display, cron schedules and expiry. Never goes backwards, even if the leader's
    /// clock does.
    pub wall: TimestampMs,
    /// The unadjusted wall time of the newest entry. Goes backwards when a clock that was ahead is
    /// corrected.
    #[serde(rename = "newest", default)]
    pub unadjusted_wall: TimestampMs,
    /// The elapsed clock: the sum of all entry deltas, used for timeouts, leases and backoff. It
    /// does not advance while there is no leader.
    pub elapsed: DurationMs,
}

impl StateClock {
    /// Advances the clock by an entry's timestamp.
    pub(crate) fn advance(&mut self, at: EntryTimestamp) {
        self.wall = if planted(Bug::TimeGoesBack) { at.wall } else { self.wall.max(at.wall) };
        self.unadjusted_wall = at.wall;
        self.elapsed = DurationMs(self.elapsed.0.saturating_add(at.delta.0));
    }
}
