//! Holds back requests above `target-concurrency` while a revision scales up, so that its new
//! replicas can take them.
//!
//! The gateway knows neither how long a start takes nor how much more a server can take. A replica's
//! limit therefore begins at the target, and keeps doubling until another replica is ready.

use std::time::{Duration, Instant};

use crate::route::{RouteRevision, to_duration};

const DOUBLING_TIME: Duration = Duration::from_secs(3);
/// The longest time for which one request is held.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// Every new replica lacks capacity for a moment, until the scheduler has placed it.
const PLACEMENT_TIME: Duration = Duration::from_secs(2);
/// A surge is over when no request has exceeded the target for this long.
const SURGE_GAP: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct ScaleUpHold {
    /// `None` if no request is ever held.
    target: Option<u32>,
    replicas_max: usize,
    wait_max: Duration,
    lacks_capacity_since: Option<Instant>,
    surge: Option<Surge>,
    /// When a request last found no replica at all. Waits before that were not holds.
    unserved_at: Option<Instant>,
    /// When a request last waited although a replica was below `max-concurrency`.
    pub(crate) held_at: Option<Instant>,
}

/// A time in which requests exceed the target and no further replica becomes ready.
#[derive(Debug, Clone, Copy)]
struct Surge {
    since: Instant,
    last_excess: Instant,
    started_replicas: usize,
}

/// The numbers of a revision's replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplicaCounts {
    pub(crate) routed: usize,
    /// The replicas that have been ready.
    pub(crate) started: usize,
}

impl ScaleUpHold {
    pub(crate) fn update(&mut self, spec: &RouteRevision, now: Instant) {
        self.wait_max = spec.traffic.queue_timeout.map_or(WAIT_MAX, to_duration).min(WAIT_MAX);
        self.target =
            Some(spec.target_concurrency).filter(|target| *target > 0 && !self.wait_max.is_zero());
        self.replicas_max = spec.replicas_max as usize;
        self.lacks_capacity_since =
            spec.lacks_capacity.then(|| self.lacks_capacity_since.unwrap_or(now));
    }

    pub(crate) fn target(&self) -> Option<u32> {
        self.target
    }

    pub(crate) fn on_no_replica(&mut self, now: Instant) {
        (self.surge, self.unserved_at) = (None, Some(now));
    }

    /// Returns how many requests a replica may have now, or `None` if none is held. Call it only
    /// when all replicas have reached the target. `queued_at` is the arrival of the oldest request.
    pub(crate) fn limit(
        &mut self,
        replicas: ReplicaCounts,
        queued_at: Option<Instant>,
        now: Instant,
    ) -> Option<u32> {
        let has_capacity =
            self.lacks_capacity_since.is_none_or(|since| now - since < PLACEMENT_TIME);
        let is_growing = replicas.started < self.replicas_max
            && (has_capacity || replicas.started < replicas.routed);
        let target = self.target.filter(|_| is_growing)?;

        let current = self.surge.filter(|surge| {
            replicas.started <= surge.started_replicas && now - surge.last_excess < SURGE_GAP
        });
        let since = current.map_or(now, |surge| surge.since);
        self.surge = Some(Surge { since, last_excess: now, started_replicas: replicas.started });

        let held_since = queued_at.map(|at| self.unserved_at.map_or(at, |other| other.max(at)));
        if held_since.is_some_and(|since| now - since >= self.wait_max) {
            return None;
        }
        let doublings = (now - since).div_duration_f64(DOUBLING_TIME) as u32;
        target.checked_mul(2_u32.checked_pow(doublings)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit at each `(second, started replicas, second of the oldest request)`.
    fn limits<const N: usize>(
        lacks_capacity: bool,
        moments: [(u64, usize, u64); N],
    ) -> [Option<u32>; N] {
        let (mut hold, start) = (ScaleUpHold::default(), Instant::now());
        let spec = RouteRevision {
            target_concurrency: 2,
            replicas_max: 3,
            lacks_capacity,
            ..RouteRevision::default()
        };
        let at = |second| start + Duration::from_secs(second);
        moments.map(|(second, started, queued)| {
            hold.update(&spec, at(second));
            hold.limit(ReplicaCounts { routed: started, started }, Some(at(queued)), at(second))
        })
    }

    #[test]
    fn limit_doubles_until_another_replica_is_ready() {
        assert_eq!(
            limits(false, [(0, 1, 0), (3, 1, 0), (9, 1, 0), (10, 2, 0), (15, 2, 0), (15, 3, 15)]),
            [Some(2), Some(4), Some(16), Some(2), None, None]
        );
    }

    #[test]
    fn slow_start_throttles_only_once_and_a_later_surge_starts_again() {
        let found = limits(false, [0, 25, 50, 75, 100, 200].map(|second| (second, 1, second)));
        assert_eq!((found[1], found[4], found[5]), (Some(512), None, Some(2)));
    }

    #[test]
    fn only_a_lasting_lack_of_capacity_ends_the_hold() {
        assert_eq!(limits(true, [(0, 1, 0), (1, 1, 0), (2, 1, 0)]), [Some(2), Some(2), None]);
    }
}
