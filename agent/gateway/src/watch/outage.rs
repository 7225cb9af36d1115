//! Detects an *outage*: a revision fails nearly all requests, where its predecessor did not.
//!
//! The rule sees every request and has no settings, so it also works where the statistical tests
//! get too few samples. A failure of any sort counts for the kinds of request that the predecessor
//! answered well. For other requests, only errors of the server count.
//!
//! The longer a revision has answered well, the likelier it is that a dependency is at fault, and
//! the longer an outage must last.

use serde::{Deserialize, Serialize};

use super::observation::EndedRequest;
use super::replica_history::Recurrence;
use super::request_profile::RequestKind;
use super::streak::{
    ESTABLISHED_SUCCESSES, FailureStreak, HEALTHY_MAX_MS, OUTAGE_SCORE, TrackRecord,
};
use crate::outcome::RequestEnding;

const KINDS_MAX: usize = 64;
/// A kind is marginal if another kind has this many times its successes.
pub(super) const MARGINAL_RATIO: u64 = 10;
/// The answered kinds are chosen again when a kind's count doubles, and at multiples of this.
const REVIEW_INTERVAL: u64 = 1_024;
const MINUTE_MS: f64 = 60_000.0;

/// The kinds of request that revisions are known to answer well.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct KnownKinds {
    /// The kinds that the predecessor answered.
    pub(super) expected: Vec<RequestKind>,
    /// The kinds that the revision itself has answered.
    answered: Vec<RequestKind>,
    /// For how long the revision has answered them well.
    #[serde(default)]
    healthy_minutes: u32,
}

#[derive(Debug, Default)]
pub(super) struct OutageTest {
    pub(super) known: KnownKinds,
    /// `known` has to be stored, and passed on to the successor.
    pub(super) has_known_changed: bool,
    /// The predecessor had errors in most of its requests, so errors are no regression.
    pub(super) is_predecessor_broken: bool,
    pub(super) track: TrackRecord,
    kinds: Vec<KindRecord>,
    last_success_ms: Option<f64>,
    /// The errors of all reads, and of all other requests. They are apart so that a polled status
    /// page cannot hide failing predictions.
    read_errors: FailureStreak,
    other_errors: FailureStreak,
}

#[derive(Debug)]
struct KindRecord {
    kind: RequestKind,
    /// The failures outside of long streaks.
    failures: u64,
    streak: FailureStreak,
}

/// The scores of the two streaks to which a request belongs.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StreakScores {
    kind: u32,
    errors: u32,
}

impl KnownKinds {
    /// Returns the kinds that a successor must answer. A revision without traffic passes on its
    /// predecessor's kinds.
    pub(super) fn for_successor(&self) -> &[RequestKind] {
        if self.answered.is_empty() { &self.expected } else { &self.answered }
    }
}

impl OutageTest {
    pub(super) fn new(known: KnownKinds) -> Self {
        let mut kinds: Vec<_> = known.answered.iter().copied().map(KindRecord::new).collect();
        kinds.iter_mut().for_each(|record| record.streak.successes = ESTABLISHED_SUCCESSES);

        let healthy_ms = f64::from(known.healthy_minutes) * MINUTE_MS;
        let track = TrackRecord { healthy_ms, is_proven: false };
        let mut test = Self { known, kinds, track, ..Self::default() };
        for kind in &test.known.answered {
            test.read_errors.successes = ESTABLISHED_SUCCESSES;
            if !kind.is_read {
                test.other_errors.successes = ESTABLISHED_SUCCESSES;
            }
        }
        test
    }

    pub(super) fn expect(&mut self, kinds: &[RequestKind]) {
        if self.known.expected != kinds {
            self.known.expected = kinds.to_vec();
            self.has_known_changed = true;
        }
    }

    pub(super) fn record_success(&mut self, request: &EndedRequest) {
        let (kind, client) = (request.profile.kind, request.profile.client);
        self.read_errors.record_success(client);
        if !kind.is_read {
            self.other_errors.record_success(client);
        }

        let record = self.record_of(kind);
        record.streak.record_success(client);
        let is_failing = record.streak.score > 0;
        if record.is_review_due() {
            self.review_answered();
        }
        self.add_healthy_time(request.ended_ms, is_failing);
    }

    fn add_healthy_time(&mut self, now_ms: f64, is_failing: bool) {
        // Threads read the clock before they take the lock, so times can arrive out of order.
        let previous_ms = self.last_success_ms.unwrap_or(now_ms);
        self.last_success_ms = Some(previous_ms.max(now_ms));
        if is_failing {
            return;
        }

        let gap_ms = (now_ms - previous_ms).clamp(0.0, MINUTE_MS);
        self.track.healthy_ms = (self.track.healthy_ms + gap_ms).min(HEALTHY_MAX_MS);
        let minutes = (self.track.healthy_ms / MINUTE_MS) as u32;
        self.has_known_changed |= minutes != self.known.healthy_minutes;
        self.known.healthy_minutes = minutes;
    }

    /// Records a failure. `beside` holds the predecessor's scores, if it gets the same traffic.
    /// Returns the description of an outage.
    pub(super) fn record_failure(
        &mut self,
        request: &EndedRequest,
        beside: StreakScores,
    ) -> Option<String> {
        if request.ending == RequestEnding::Cancelled
            || request.recurrence == Recurrence::Collateral
        {
            return None;
        }

        let of_kind = self.record_failure_of_kind(request, beside.kind);
        let of_errors = self.record_error(request, beside.errors);
        of_kind.or(of_errors)
    }

    pub(super) fn scores(&self, kind: RequestKind) -> StreakScores {
        let record = self.kinds.iter().find(|record| record.kind == kind);
        let errors = self.errors_like(kind).score;
        StreakScores { kind: record.map_or(0, |record| record.streak.score), errors }
    }

    /// Returns whether such requests have had errors, and no success, for an outage's duration.
    pub(super) fn is_unserved(&self, kind: RequestKind) -> bool {
        self.errors_like(kind).is_unserved(self.track)
    }

    /// Returns the failures of expected kinds for which the revision has had no success.
    pub(super) fn unanswered_requests(&self) -> u64 {
        let unanswered = self.kinds.iter().filter(|record| record.streak.successes == 0);
        unanswered.map(|record| record.streak.failures).sum()
    }

    pub(super) fn restart(&mut self) {
        let streaks = self.kinds.iter_mut().map(|record| &mut record.streak);
        streaks
            .chain([&mut self.read_errors, &mut self.other_errors])
            .for_each(FailureStreak::restart);
    }

    fn errors_like(&self, kind: RequestKind) -> &FailureStreak {
        if kind.is_read { &self.read_errors } else { &self.other_errors }
    }

    fn record_failure_of_kind(&mut self, request: &EndedRequest, old_score: u32) -> Option<String> {
        let kind = request.profile.kind;
        let is_expected = self.known.expected.contains(&kind);
        // Otherwise a scanner would fill the table.
        if !is_expected && !self.kinds.iter().any(|record| record.kind == kind) {
            return None;
        }

        let track = self.track;
        let record = self.record_of(kind);
        let is_counted =
            record.streak.record_failure(request, track) && record.streak.score < OUTAGE_SCORE;
        record.failures += u64::from(is_counted);
        let outage = find_outage(&mut record.streak, old_score, track);
        if is_counted && record.is_review_due() {
            self.review_answered();
        }

        let counts = outage.filter(|_| is_expected)?;
        let cause = match (request.ending, request.status) {
            (RequestEnding::Abandoned, _) => "the client gave up waiting".into(),
            (RequestEnding::TimedOut, _) => "it timed out".into(),
            (RequestEnding::Disconnected, _) => "the connection broke".into(),
            (_, Some(status)) if status.as_u16() >= 400 => format!("the status was {status}"),
            _ => "the response reported an error".into(),
        };
        Some(format!(
            "failed {counts} requests of a kind that its predecessor answered well; in the last, {cause}"
        ))
    }

    fn record_error(&mut self, request: &EndedRequest, old_score: u32) -> Option<String> {
        if !request.ending.is_error() {
            return None;
        }

        let is_read = request.profile.kind.is_read;
        let streak = if is_read { &mut self.read_errors } else { &mut self.other_errors };
        streak.record_failure(request, self.track);
        let counts = find_outage(streak, old_score, self.track)?;
        (!self.is_predecessor_broken).then(|| format!("failed {counts} requests with an error"))
    }

    /// Returns the record of a kind. A new kind may replace the least used kind.
    fn record_of(&mut self, kind: RequestKind) -> &mut KindRecord {
        if let Some(index) = self.kinds.iter().position(|record| record.kind == kind) {
            return &mut self.kinds[index];
        }

        if self.kinds.len() >= KINDS_MAX {
            let uses = |index: &usize| self.kinds[*index].requests();
            let least_used = (0..self.kinds.len()).min_by_key(uses).unwrap_or_default();
            self.kinds.remove(least_used);
        }
        let index = self.kinds.len();
        self.kinds.push(KindRecord::new(kind));
        &mut self.kinds[index]
    }

    /// Chooses the kinds that mostly end well and are not marginal. Reads make no other kind marginal.
    fn review_answered(&mut self) {
        let most_successes = |includes_reads: bool| {
            let rivals = self.kinds.iter().filter(|record| includes_reads || !record.kind.is_read);
            rivals.map(|record| record.streak.successes).max().unwrap_or_default()
        };
        let (most_of_all, most_of_others) = (most_successes(true), most_successes(false));

        let answered = self.kinds.iter().filter(|record| {
            let successes = record.streak.successes;
            let most = if record.kind.is_read { most_of_all } else { most_of_others };
            successes >= record.failures.max(1) && successes * MARGINAL_RATIO >= most
        });
        let answered: Vec<RequestKind> = answered.map(|record| record.kind).collect();
        self.has_known_changed |= answered != self.known.answered;
        self.known.answered = answered;
    }
}

impl KindRecord {
    fn new(kind: RequestKind) -> Self {
        Self { kind, failures: 0, streak: FailureStreak::default() }
    }

    fn requests(&self) -> u64 {
        self.streak.successes + self.failures
    }

    fn is_review_due(&self) -> bool {
        self.requests().is_power_of_two() || self.requests().is_multiple_of(REVIEW_INTERVAL)
    }
}

/// Returns a streak's counts if it is an outage that the predecessor does not share.
fn find_outage(streak: &mut FailureStreak, old_score: u32, track: TrackRecord) -> Option<String> {
    if old_score >= OUTAGE_SCORE / 2 {
        streak.restart();
    }
    (old_score == 0 && streak.is_outage(track))
        .then(|| format!("{} of the last {}", streak.failures, streak.requests))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::RequestEnding::{Abandoned, ClientError, ServerError, Success};

    /// Returns ten requests for each second from `start_s` on.
    fn requests(ending: RequestEnding, start_s: u32) -> impl Iterator<Item = EndedRequest> {
        (start_s * 10..).map(move |tenth| EndedRequest::at(f64::from(tenth) * 100.0, ending, 0))
    }

    /// Returns a test that expects the kind of [`requests`], after `count` successes of `client`.
    fn after_successes(count: usize, client: u64) -> OutageTest {
        let mut test = OutageTest::default();
        test.expect(&[RequestKind::default()]);
        for _ in 0..count {
            test.record_success(&EndedRequest::at(0.0, Success, client));
        }
        test
    }

    /// Returns the index of the failure that makes an outage.
    fn first_outage(
        mut test: OutageTest,
        failures: impl Iterator<Item = EndedRequest>,
    ) -> Option<usize> {
        failures
            .take(10_000)
            .position(|request| test.record_failure(&request, StreakScores::default()).is_some())
    }

    fn seconds_to_outage(test: OutageTest, start_s: u32) -> Option<usize> {
        first_outage(test, requests(ServerError, start_s)).map(|tenths| tenths / 10)
    }

    #[test]
    fn outage_must_last_a_tenth_of_the_healthy_time_also_after_a_restart() {
        for (healthy_s, expected_s) in [(0, 3), (30, 10), (601, 60), (7_200, 300)] {
            let mut test = OutageTest::default();
            for request in requests(Success, 0).take(healthy_s as usize * 10) {
                test.record_success(&request);
            }

            let restarted = OutageTest::new(test.known.clone());
            assert_eq!(seconds_to_outage(test, healthy_s), Some(expected_s));
            assert_eq!(seconds_to_outage(restarted, 0), Some(expected_s));
        }
    }

    #[test]
    fn proven_revision_has_the_longest_duration_without_any_history() {
        let mut test = OutageTest::default();
        test.track.is_proven = true;
        assert_eq!(seconds_to_outage(test, 0), Some(300));
    }

    #[test]
    fn success_of_another_client_excuses_failures_only_for_the_duration() {
        for (successes, ending, expected_s) in [
            (1, ServerError, Some(4)),
            (1, ClientError, Some(4)),
            (1, Abandoned, Some(4)),
            (20, ServerError, Some(11)),
            (20, ClientError, None),
        ] {
            let tenths = first_outage(after_successes(successes, 7), requests(ending, 0));
            assert_eq!(tenths.map(|tenths| tenths / 10), expected_s, "{successes} {ending:?}");
        }
    }

    #[test]
    fn idle_period_does_not_turn_a_burst_into_an_outage() {
        for (successes, served_client) in [(1, 0), (20, 0), (20, 7)] {
            let burst = (0..50).map(|index| 600_000.0 + f64::from(index) * 5.0);
            let times = std::iter::once(0.0).chain(burst);
            let failures = times.map(|ms| EndedRequest::at(ms, ServerError, 0));
            assert_eq!(first_outage(after_successes(successes, served_client), failures), None);
        }
    }

    #[test]
    fn one_failure_a_minute_is_an_outage() {
        for is_proven in [false, true] {
            let mut test = after_successes(20, 0);
            test.track.is_proven = is_proven;
            let times = (0_u32..).map(|minute| f64::from(minute) * MINUTE_MS);
            let failures = times.map(|ms| EndedRequest::at(ms, ClientError, 0));
            assert_eq!(first_outage(test, failures), Some(19));
        }
    }
}
