//! Judges a running replica by its probes and by what its requests do meanwhile.
//!
//! A replica makes *progress* when it completes a request well or continues a stream.

use std::time::{Duration, Instant};

use crate::outcome::RequestEnding;
use crate::probe::ProbeFailure;

/// A replica leaves the rotation after this many failed probes in a row. One is enough if its
/// requests fail too.
const FAILED_PROBES_MAX: u32 = 3;

/// The pace of the checks of running replicas.
#[derive(Debug, Clone, Copy)]
pub struct HealthTiming {
    /// The time between the checks of a healthy replica.
    pub interval: Duration,
    /// The time between the checks of a replica whose probes or requests fail.
    pub retry_interval: Duration,
    /// A probe without an answer after this time is late.
    pub probe_timeout: Duration,
    /// For how long a replica must fail, and make no progress, to be reported as unhealthy.
    pub unhealthy_after: Duration,
}

impl Default for HealthTiming {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            retry_interval: Duration::from_secs(1),
            probe_timeout: Duration::from_secs(5),
            unhealthy_after: Duration::from_secs(30),
        }
    }
}

/// A set of things that a replica's requests have done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Activity(pub(crate) u8);

impl Activity {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const PROGRESS: Self = Self(1);
    pub(crate) const ERROR: Self = Self(2);
    const ABANDONED: Self = Self(4);

    /// Returns what the end of a request shows. A client's health check needs no model, so only its
    /// errors count.
    pub(crate) fn of(ending: RequestEnding, is_health_check: bool) -> Self {
        match ending {
            _ if ending.is_error() => Self::ERROR,
            RequestEnding::Success if !is_health_check => Self::PROGRESS,
            RequestEnding::Abandoned if !is_health_check => Self::ABANDONED,
            _ => Self::NONE,
        }
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// What follows from a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HealthVerdict {
    Healthy,
    /// The probe is late, but the replica may be working on a long request.
    Occupied,
    /// The probe has failed, but not yet often enough.
    Suspect,
    /// The replica must leave the rotation.
    Failing,
}

#[derive(Debug, Default)]
pub(crate) struct HealthRecord {
    since_check: Activity,
    /// The activity since the last progress or passed check.
    since_good_sign: Activity,
    progressed_at: Option<Instant>,
    /// Since when requests have been in flight without any progress.
    awaited_since: Option<Instant>,
    failed_probes: u32,
    failing_since: Option<Instant>,
    /// Why the last probe failed, or empty.
    pub(crate) problem: String,
}

impl HealthRecord {
    /// Adds the activity since the previous call.
    pub(crate) fn observe(&mut self, activity: Activity, has_requests: bool, now: Instant) {
        self.since_check.0 |= activity.0;
        self.since_good_sign.0 |= activity.0;
        if activity.contains(Activity::PROGRESS) {
            (self.progressed_at, self.awaited_since) = (Some(now), None);
            self.since_good_sign = Activity::NONE;
        }
        self.awaited_since = has_requests.then(|| self.awaited_since.unwrap_or(now));
    }

    /// Returns whether the requests since the last check make a probe unnecessary.
    pub(crate) fn is_serving_well(&self) -> bool {
        self.since_check.contains(Activity::PROGRESS) && !self.since_check.contains(Activity::ERROR)
    }

    pub(crate) fn record_check(
        &mut self,
        result: Result<(), ProbeFailure>,
        now: Instant,
    ) -> HealthVerdict {
        let activity = std::mem::take(&mut self.since_check);
        let has_progress = activity.contains(Activity::PROGRESS);
        let Some(failure) = result.err().filter(|failure| !(failure.is_late && has_progress))
        else {
            (self.failed_probes, self.failing_since) = (0, None);
            self.since_good_sign = Activity::NONE;
            self.problem.clear();
            return HealthVerdict::Healthy;
        };
        if failure.is_late && self.awaited_since.is_some() && self.since_good_sign == Activity::NONE
        {
            return HealthVerdict::Occupied;
        }

        self.problem = failure.problem;
        self.failing_since.get_or_insert(now);
        self.failed_probes = self.failed_probes.saturating_add(1);
        if self.failed_probes >= FAILED_PROBES_MAX || activity.contains(Activity::ERROR) {
            HealthVerdict::Failing
        } else {
            HealthVerdict::Suspect
        }
    }

    /// Returns whether a restart would interrupt useful work: the replica has made progress within
    /// `window`, or has had requests for less than `response_timeout` and has failed none.
    pub(crate) fn is_busy(
        &self,
        window: Duration,
        response_timeout: Duration,
        now: Instant,
    ) -> bool {
        self.progressed_at.is_some_and(|at| now - at < window)
            || !self.since_good_sign.contains(Activity::ERROR)
                && self.awaited_since.is_some_and(|since| now - since < response_timeout)
    }

    pub(crate) fn has_failed_for(&self, duration: Duration, now: Instant) -> bool {
        self.failed_probes >= FAILED_PROBES_MAX
            && self.failing_since.is_some_and(|since| now - since >= duration)
    }
}

#[cfg(test)]
mod tests {
    use super::HealthVerdict::{Failing, Healthy, Occupied, Suspect};
    use super::*;

    /// Returns the verdicts on failed probes, each of which follows one of `activities`.
    fn verdicts<const N: usize>(is_late: bool, activities: [Activity; N]) -> [HealthVerdict; N] {
        let (mut record, now) = (HealthRecord::default(), Instant::now());
        activities.map(|activity| {
            record.observe(activity, /* has_requests */ true, now);
            record.record_check(Err(ProbeFailure { problem: "no".into(), is_late }), now)
        })
    }

    #[test]
    fn failing_requests_shorten_the_run_of_failed_probes() {
        assert_eq!(verdicts(false, [Activity::NONE; 3]), [Suspect, Suspect, Failing]);
        assert_eq!(verdicts(false, [Activity::ERROR]), [Failing]);
    }

    #[test]
    fn late_probe_counts_only_once_a_request_is_lost() {
        let (none, progress) = (Activity::NONE, Activity::PROGRESS);
        assert_eq!(
            verdicts(true, [none, Activity::ABANDONED, none, none, progress, none]),
            [Occupied, Suspect, Suspect, Failing, Healthy, Occupied]
        );
    }

    #[test]
    fn silent_replica_with_requests_is_busy_until_the_response_timeout() {
        let (mut record, start) = (HealthRecord::default(), Instant::now());
        let seconds = Duration::from_secs;
        let is_busy = [0, 299, 300].map(|second| {
            let now = start + seconds(second);
            record.observe(Activity::ABANDONED, /* has_requests */ true, now);
            record.is_busy(seconds(30), seconds(300), now)
        });
        assert_eq!(is_busy, [true, true, false]);
    }
}
