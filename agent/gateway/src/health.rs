//! Judges a running replica by its probes and by what its requests do meanwhile.
//!
//! A replica makes *progress* when it completes a request well or continues a stream. A
//! successful *read* (GET or HEAD) is progress only while nothing suggests that the model is dead,
//! because a server can list its models without one.

use std::ops::BitOr;
use std::time::{Duration, Instant};

use crate::outcome::RequestEnding;

/// A replica leaves the rotation after this many failed probes in a row. One is enough if its
/// requests fail too.
const FAILED_PROBES_MAX: u32 = 3;
/// A replica is unreachable after this many probes in a row that got no connection.
const MISSED_CONTACTS_MAX: u32 = 2;

/// What a failed probe suggests about a server that has never been ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LikelyCause {
    /// The server does not offer the probed path.
    WrongPath,
    /// The server is still loading, or listens on another port or address.
    NotListening,
    Loading,
}

/// Why a server did not pass a probe.
#[derive(Debug)]
pub struct ProbeFailure {
    pub problem: String,
    pub(crate) likely_cause: Option<LikelyCause>,
    /// The replica has not answered in time, which may only mean that it is busy.
    pub(crate) is_late: bool,
    /// The connection was refused or reset.
    pub(crate) is_unreachable: bool,
    /// The connection timed out, or there is no route to the host.
    pub(crate) is_host_silent: bool,
}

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

/// How much a request's success says about the model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// A health check or a redirected request, which needs no model.
    Trivial,
    Read,
    Write,
}

/// A set of things that a replica's requests have done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Activity(pub(crate) u8);

impl Activity {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const PROGRESS: Self = Self(1);
    /// A read has succeeded.
    const READ: Self = Self(1 << 1);
    /// Any request has had an error. The remaining flags leave out trivial requests.
    pub(crate) const ERROR: Self = Self(1 << 2);
    const MODEL_ERROR: Self = Self(1 << 3);
    /// A request has had no complete answer, because its client left or it was lost.
    const UNANSWERED: Self = Self(1 << 4);
    const UNANSWERED_WRITE: Self = Self(1 << 5);
    /// A request has timed out, or its connection has failed.
    const LOST: Self = Self(1 << 6);

    /// Returns what the end of a request shows.
    pub(crate) fn of(ending: RequestEnding, class: RequestClass) -> Self {
        if class == RequestClass::Trivial {
            return Self::ERROR.only_if(ending.is_error());
        }

        let is_write = class == RequestClass::Write;
        let error = Self::ERROR | Self::MODEL_ERROR;
        let unanswered = Self::UNANSWERED | Self::UNANSWERED_WRITE.only_if(is_write);
        match ending {
            RequestEnding::Success if is_write => Self::PROGRESS,
            RequestEnding::Success => Self::READ,
            RequestEnding::ServerError => error,
            RequestEnding::Disconnected | RequestEnding::TimedOut => {
                error | unanswered | Self::LOST
            }
            RequestEnding::Abandoned => unanswered,
            RequestEnding::ClientError | RequestEnding::Cancelled => Self::NONE,
        }
    }

    fn only_if(self, condition: bool) -> Self {
        if condition { self } else { Self::NONE }
    }

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl BitOr for Activity {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The result of a check.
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
    /// The probes in a row that got no connection, since the last progress.
    missed_contacts: u32,
    /// The last probe has failed, and not by being late.
    is_probe_refused: bool,
    failing_since: Option<Instant>,
    /// Why the last probe failed, or empty.
    pub(crate) problem: String,
}

impl HealthRecord {
    /// Adds the activity since the previous call.
    pub(crate) fn observe(&mut self, activity: Activity, has_requests: bool, now: Instant) {
        self.since_check.0 |= activity.0;
        self.since_good_sign.0 |= activity.0;

        let has_progress = activity.contains(Activity::PROGRESS);
        if has_progress || activity.contains(Activity::READ) && self.trusts_reads() {
            self.since_check.0 |= Activity::PROGRESS.0;
            (self.progressed_at, self.awaited_since) = (Some(now), None);
            self.missed_contacts = 0;
            // A read does not disprove an error, whose probe may be yet to come.
            let has_error = !has_progress && self.since_good_sign.contains(Activity::MODEL_ERROR);
            self.since_good_sign = Activity::MODEL_ERROR.only_if(has_error);
        }
        self.awaited_since = has_requests.then(|| self.awaited_since.unwrap_or(now));
    }

    fn trusts_reads(&self) -> bool {
        !self.is_broken() && !self.since_good_sign.contains(Activity::UNANSWERED_WRITE)
    }

    /// Returns whether the replica fails both probes and requests, and not for lack of time.
    fn is_broken(&self) -> bool {
        self.is_probe_refused && self.since_good_sign.contains(Activity::MODEL_ERROR)
    }

    /// Returns whether the requests since the last check make a probe unnecessary.
    pub(crate) fn is_serving_well(&self) -> bool {
        self.since_check.contains(Activity::PROGRESS) && !self.since_check.contains(Activity::ERROR)
    }

    /// Records whether a probe got a connection. A server that `is_starting` refuses connections
    /// until it has loaded its model, so a refusal then only shows that its host is up.
    pub(crate) fn record_contact(&mut self, result: &Result<(), ProbeFailure>, is_starting: bool) {
        let is_missed = result
            .as_ref()
            .is_err_and(|failure| failure.is_host_silent || failure.is_unreachable && !is_starting);
        self.missed_contacts = if is_missed { self.missed_contacts.saturating_add(1) } else { 0 };
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.missed_contacts >= MISSED_CONTACTS_MAX
    }

    pub(crate) fn record_check(
        &mut self,
        result: Result<(), ProbeFailure>,
        now: Instant,
    ) -> HealthVerdict {
        self.record_contact(&result, /* is_starting */ false);
        self.is_probe_refused = result.as_ref().is_err_and(|failure| !failure.is_late);

        let activity = std::mem::take(&mut self.since_check);
        let has_progress = activity.contains(Activity::PROGRESS);
        let Some(failure) = result.err().filter(|failure| !(failure.is_late && has_progress))
        else {
            (self.failed_probes, self.failing_since) = (0, None);
            self.since_good_sign = Activity::NONE;
            self.problem.clear();
            return HealthVerdict::Healthy;
        };
        let has_unanswered = self.since_good_sign.contains(Activity::UNANSWERED);
        if failure.is_late && self.awaited_since.is_some() && !has_unanswered {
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
    /// `window`, or has had requests for less than `response_timeout`, has lost none and is not
    /// broken.
    pub(crate) fn is_busy(
        &self,
        window: Duration,
        response_timeout: Duration,
        now: Instant,
    ) -> bool {
        self.progressed_at.is_some_and(|at| now - at < window)
            || !self.since_good_sign.contains(Activity::LOST)
                && !self.is_broken()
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
    use super::RequestClass::{Read, Trivial, Write};
    use super::*;
    use crate::outcome::RequestEnding::{Abandoned, Disconnected, ServerError, Success, TimedOut};

    fn failed_probe(is_late: bool) -> Result<(), ProbeFailure> {
        Err(ProbeFailure { is_late, ..ProbeFailure::definite("no".into()) })
    }

    /// Returns whether a replica is due for a restart after a minute of failed probes, in which its
    /// requests do `first` and then `later` every second.
    fn is_restarted(is_late: bool, first: Activity, later: Activity, has_requests: bool) -> bool {
        let (mut record, start) = (HealthRecord::default(), Instant::now());
        let seconds = Duration::from_secs;
        record.observe(first, has_requests, start);
        for now in (0..60).map(|second| start + seconds(second)) {
            record.observe(later, has_requests, now);
            record.record_check(failed_probe(is_late), now);
        }

        let end = start + seconds(60);
        record.has_failed_for(seconds(30), end) && !record.is_busy(seconds(30), seconds(300), end)
    }

    /// Returns the verdicts on failed probes, each of which follows one of `activities`.
    fn verdicts<const N: usize>(is_late: bool, activities: [Activity; N]) -> [HealthVerdict; N] {
        let (mut record, now) = (HealthRecord::default(), Instant::now());
        activities.map(|activity| {
            record.observe(activity, /* has_requests */ true, now);
            record.record_check(failed_probe(is_late), now)
        })
    }

    #[test]
    fn failing_requests_shorten_the_run_of_failed_probes() {
        assert_eq!(verdicts(false, [Activity::NONE; 3]), [Suspect, Suspect, Failing]);
        assert_eq!(verdicts(false, [Activity::ERROR]), [Failing]);
    }

    #[test]
    fn silent_host_is_unreachable_despite_requests_in_flight_until_it_makes_progress() {
        let (mut record, now) = (HealthRecord::default(), Instant::now());
        let (none, progress) = (Activity::NONE, Activity::PROGRESS);
        let probes = [(none, false), (none, false), (none, true), (none, true), (progress, true)];
        let seen = probes.map(|(activity, is_host_silent)| {
            record.observe(activity, /* has_requests */ true, now);
            let late = ProbeFailure::late("GET /", Duration::ZERO);
            record.record_check(Err(ProbeFailure { is_host_silent, ..late }), now);
            record.is_unreachable()
        });
        assert_eq!(seen, [false, false, false, true, false]);
    }

    #[test]
    fn starting_replica_that_refuses_connections_is_not_unreachable() {
        let refused =
            Err(ProbeFailure { is_unreachable: true, ..ProbeFailure::definite("no".into()) });
        for is_starting in [true, false] {
            let mut record = HealthRecord::default();
            (0..5).for_each(|_| record.record_contact(&refused, is_starting));
            assert_eq!(record.is_unreachable(), !is_starting);
        }
    }

    #[test]
    fn late_probe_counts_only_once_a_request_is_lost() {
        let (none, progress) = (Activity::NONE, Activity::PROGRESS);
        assert_eq!(
            verdicts(true, [none, Activity::of(Abandoned, Write), none, none, progress, none]),
            [Occupied, Suspect, Suspect, Failing, Healthy, Occupied]
        );
    }

    #[test]
    fn silent_replica_with_requests_is_busy_until_the_response_timeout() {
        let (mut record, start) = (HealthRecord::default(), Instant::now());
        let seconds = Duration::from_secs;
        let is_busy = [0, 299, 300].map(|second| {
            let now = start + seconds(second);
            record.observe(Activity::of(Abandoned, Write), /* has_requests */ true, now);
            record.is_busy(seconds(30), seconds(300), now)
        });
        assert_eq!(is_busy, [true, true, false]);
    }

    #[test]
    fn error_response_does_not_interrupt_a_later_long_request() {
        let (error, none) = (Activity::of(ServerError, Write), Activity::NONE);
        assert_eq!(verdicts(true, [error, none, none]), [Occupied; 3]);
        for (ending, expected) in [(ServerError, false), (TimedOut, true), (Disconnected, true)] {
            let first = Activity::of(ending, Write);
            assert_eq!(is_restarted(true, first, none, true), expected, "{ending:?}");
        }
    }

    #[test]
    fn reads_keep_a_replica_busy_unless_probes_and_other_requests_fail() {
        for (is_late, ending, class, expected) in [
            (false, ServerError, Write, true),
            (false, ServerError, Read, true),
            (true, TimedOut, Write, true),
            // Only its health path fails.
            (false, ServerError, Trivial, false),
            // It serves reads, and is overloaded.
            (true, TimedOut, Read, false),
        ] {
            let (first, read) = (Activity::of(ending, class), Activity::of(Success, Read));
            for has_requests in [false, true] {
                let is_restarted = is_restarted(is_late, first, read, has_requests);
                assert_eq!(is_restarted, expected, "{ending:?} {class:?} {has_requests}");
            }
        }
    }
}
