//! Decides when the waiting lines of a metric series are sealed: uploaded as a segment, which the
//! coordinator records.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum time that lines wait before they are sealed into the store.
const SEAL_AFTER: Duration = Duration::from_secs(30);
/// The waits of a worker's first metrics, so that its curves appear soon after they begin.
const EARLY_WAITS: [Duration; 3] =
    [Duration::from_secs(1), Duration::from_secs(3), Duration::from_secs(9)];
/// The wait of metrics whose curve is being viewed. More viewers do not cause more seals.
const VIEWED_WAIT: Duration = Duration::from_secs(2);
/// Minimum time between two early seals of one agent. Each seal is an entry in the Raft log.
const EARLY_SEAL_INTERVAL: Duration = Duration::from_millis(500);

/// The time of an agent's last early seal.
#[derive(Debug, Default)]
pub(crate) struct EarlySealLimit(Mutex<Option<Instant>>);

impl EarlySealLimit {
    fn try_acquire(&self, now: Instant) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_free = last.is_none_or(|last| now.duration_since(last) >= EARLY_SEAL_INTERVAL);
        if is_free {
            *last = Some(now);
        }
        is_free
    }
}

/// Since when a worker's lines have been waiting.
#[derive(Debug, Default)]
pub(super) struct SealSchedule {
    any_since: Option<Instant>,
    /// GPU samples do not count here, or they would use up the early seals.
    metrics_since: Option<Instant>,
    /// The number of seals so far that included metrics.
    metric_seals: usize,
    /// Whether the curves were viewed since the last seal.
    pub(super) is_viewed: bool,
}

impl SealSchedule {
    pub(super) fn record_queued(&mut self, has_metrics: bool, now: Instant) {
        self.any_since.get_or_insert(now);
        if has_metrics {
            self.metrics_since.get_or_insert(now);
        }
    }

    pub(super) fn is_due(&self, limit: &EarlySealLimit, now: Instant) -> bool {
        let has_waited =
            |since: Option<Instant>, wait| since.is_some_and(|start| start + wait <= now);
        let first_wait = EARLY_WAITS.get(self.metric_seals).copied();
        let early_wait = first_wait.into_iter().chain(self.is_viewed.then_some(VIEWED_WAIT)).min();
        has_waited(self.any_since, SEAL_AFTER)
            || early_wait.is_some_and(|wait| has_waited(self.metrics_since, wait))
                && limit.try_acquire(now)
    }

    pub(super) fn record_sealed(&mut self) {
        self.any_since = None;
        self.is_viewed = false;
        self.metric_seals += usize::from(self.metrics_since.take().is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second of each seal of `workers` workers that queue lines every second.
    fn seals(workers: usize, has_metrics: impl Fn(u64) -> bool, seconds: u64) -> Vec<u64> {
        let (start, limit, mut seals) = (Instant::now(), EarlySealLimit::default(), Vec::new());
        let mut all: Vec<SealSchedule> = (0..workers).map(|_| SealSchedule::default()).collect();
        for second in 0..seconds {
            let now = start + Duration::from_secs(second);
            for schedule in &mut all {
                schedule.record_queued(has_metrics(second), now);
                if schedule.is_due(&limit, now) {
                    schedule.record_sealed();
                    seals.push(second);
                }
            }
        }
        seals
    }

    #[test]
    fn first_metrics_are_sealed_early_whenever_they_begin() {
        assert_eq!(seals(1, |_| true, 60), [1, 5, 15, 46]);
        assert_eq!(seals(1, |second| second >= 40, 50), [30, 41, 45]);
    }

    #[test]
    fn metrics_are_sealed_early_only_while_they_are_viewed() {
        let (start, limit, mut seals) = (Instant::now(), EarlySealLimit::default(), Vec::new());
        let mut schedule = SealSchedule { metric_seals: 100, ..SealSchedule::default() };
        for second in 0..60 {
            let now = start + Duration::from_secs(second);
            schedule.record_queued(true, now);
            schedule.is_viewed |= (10..20).contains(&second);
            if schedule.is_due(&limit, now) {
                schedule.record_sealed();
                seals.push(second);
            }
        }
        assert_eq!(seals, [10, 13, 16, 19, 50]);
    }

    #[test]
    fn early_seals_of_many_workers_are_rate_limited() {
        assert_eq!(seals(100, |_| true, 4), [1, 2, 3]);
    }
}
