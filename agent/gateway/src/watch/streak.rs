//! Finds a stretch of time in which nearly all requests fail.
//!
//! *Failing time* is the sum of the gaps between failures. Each gap is capped, so that an idle
//! period does not turn one burst into a long outage.

use super::observation::EndedRequest;
use super::replica_history::Recurrence;
use crate::outcome::RequestEnding;

/// A failure adds 1 to the score, and a success takes this much. The score therefore grows only if
/// more than five of six requests fail.
const SUCCESS_WEIGHT: u32 = 5;
/// The score of an outage.
pub(super) const OUTAGE_SCORE: u32 = 20;
/// Limits the successes that it takes to end a streak.
const SCORE_MAX: u32 = 100;
/// An outage needs this many independent failures since the last success.
const EVENTS_MIN: u32 = 4;
/// How long an outage must last, before and after [`ESTABLISHED_SUCCESSES`].
const DURATION_MS: f64 = 3_000.0;
const ESTABLISHED_DURATION_MS: f64 = 10_000.0;
pub(super) const ESTABLISHED_SUCCESSES: u64 = 20;
/// After [`ESTABLISHED_SUCCESSES`], an outage must also last this share of the healthy time.
const HEALTHY_SHARE: f64 = 0.1;
/// The healthy time stops growing here, where an outage must last five minutes.
pub(super) const HEALTHY_MAX_MS: f64 = 50.0 * 60_000.0;
/// A gap between failures counts for at most this share of an outage's duration.
const GAP_SHARE_MAX: f64 = 0.25;
/// If this many clients fail with no success in between, the fault is not theirs.
const CLIENTS_MIN: usize = 3;

/// The evidence in a revision's favour, which lengthens the time that an outage must last.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TrackRecord {
    /// The time between successes outside of streaks. A pause counts for at most a minute.
    pub(super) healthy_ms: f64,
    /// The route says so, which holds even if this gateway has never seen a success.
    pub(super) is_proven: bool,
}

#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    /// All successes, also from before the streak.
    pub(super) successes: u64,
    pub(super) score: u32,
    /// The failures, the requests and the failing time since the score was last 0.
    pub(super) failures: u64,
    pub(super) requests: u64,
    failing_ms: f64,
    last_failure_ms: f64,
    last_served_client: Option<u64>,
    /// The independent failures since the last success, and the first clients that had them.
    events: u32,
    failing_clients: Vec<u64>,
    /// The failing time since the last success.
    unserved_ms: f64,
}

impl FailureStreak {
    pub(super) fn record_success(&mut self, client: u64) {
        self.successes += 1;
        self.requests += 1;
        self.score = self.score.saturating_sub(SUCCESS_WEIGHT);
        self.last_served_client = Some(client);
        (self.events, self.unserved_ms) = (0, 0.0);
        self.failing_clients.clear();
    }

    /// Records a failure, and returns whether it adds to the score. If only one or two clients
    /// fail and another client was served last, each adds once, because its requests may be wrong.
    pub(super) fn record_failure(&mut self, request: &EndedRequest, track: TrackRecord) -> bool {
        if self.score == 0 {
            (self.failures, self.requests) = (0, 0);
            (self.failing_ms, self.last_failure_ms) = (0.0, request.ended_ms);
        }
        self.failures += 1;
        self.requests += 1;
        self.add_failing_time(request.ended_ms, track);

        // An established revision may refuse a stranger for any time, as it does a scanner at night.
        let may_be_wrong = !self.is_unserved(track)
            || request.ending == RequestEnding::ClientError && self.is_established(track);
        let client = request.profile.client;
        if self.failing_clients.len() < CLIENTS_MIN {
            if !self.failing_clients.contains(&client) {
                self.failing_clients.push(client);
            } else if may_be_wrong && self.last_served_client.is_some_and(|it| it != client) {
                return false;
            }
        }

        self.score = (self.score + 1).min(SCORE_MAX);
        self.events =
            self.events.saturating_add((request.recurrence == Recurrence::NewEvent).into());
        true
    }

    pub(super) fn is_outage(&self, track: TrackRecord) -> bool {
        self.score >= OUTAGE_SCORE
            && self.events >= EVENTS_MIN
            && self.failing_ms >= self.duration_ms(track)
    }

    /// Returns whether requests have failed, and none has succeeded, for an outage's duration.
    pub(super) fn is_unserved(&self, track: TrackRecord) -> bool {
        self.unserved_ms >= self.duration_ms(track)
    }

    pub(super) fn restart(&mut self) {
        (self.score, self.events, self.unserved_ms) = (0, 0, 0.0);
        self.failing_clients.clear();
    }

    fn add_failing_time(&mut self, now_ms: f64, track: TrackRecord) {
        // Threads read the clock before they take the lock, so times can arrive out of order.
        let gap_max_ms = self.duration_ms(track) * GAP_SHARE_MAX;
        let gap_ms = (now_ms - self.last_failure_ms).clamp(0.0, gap_max_ms);
        self.last_failure_ms = self.last_failure_ms.max(now_ms);

        self.failing_ms += gap_ms;
        if !self.failing_clients.is_empty() {
            self.unserved_ms += gap_ms;
        }
    }

    fn is_established(&self, track: TrackRecord) -> bool {
        track.is_proven || self.successes >= ESTABLISHED_SUCCESSES
    }

    /// Returns the failing time that an outage needs.
    fn duration_ms(&self, track: TrackRecord) -> f64 {
        if !self.is_established(track) {
            return DURATION_MS;
        }

        let healthy_ms = if track.is_proven { HEALTHY_MAX_MS } else { track.healthy_ms };
        ESTABLISHED_DURATION_MS.max(healthy_ms * HEALTHY_SHARE)
    }
}
