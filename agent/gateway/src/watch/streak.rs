//! Finds a stretch of time in which nearly all requests fail.

use super::observation::EndedRequest;
use super::replica_history::Recurrence;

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
/// After those successes, an outage must also last this share of the revision's healthy time.
const HEALTHY_SHARE: f64 = 0.1;
/// If this many clients fail with no success in between, the fault is not theirs.
const CLIENTS_MIN: usize = 3;

#[derive(Debug, Default)]
pub(super) struct FailureStreak {
    /// All successes, including those before the streak.
    pub(super) successes: u64,
    pub(super) score: u32,
    /// The failures and the requests since the score was last 0, and when that was.
    pub(super) failures: u64,
    pub(super) requests: u64,
    since_ms: f64,
    last_served_client: Option<u64>,
    /// The independent failures since the last success, and the first clients that had them.
    events: u32,
    failing_clients: Vec<u64>,
}

impl FailureStreak {
    pub(super) fn record_success(&mut self, client: u64) {
        self.successes += 1;
        self.requests += 1;
        self.score = self.score.saturating_sub(SUCCESS_WEIGHT);
        self.last_served_client = Some(client);
        self.events = 0;
        self.failing_clients.clear();
    }

    /// Records a failure, and returns whether it adds to the score. Those of one or two clients add
    /// only once each if another client was served last, because their requests may be wrong.
    pub(super) fn record_failure(&mut self, request: &EndedRequest) -> bool {
        if self.score == 0 {
            (self.failures, self.requests, self.since_ms) = (0, 0, request.ended_ms);
        }
        self.failures += 1;
        self.requests += 1;

        let client = request.profile.client;
        if self.failing_clients.len() < CLIENTS_MIN {
            if !self.failing_clients.contains(&client) {
                self.failing_clients.push(client);
            } else if self.last_served_client.is_some_and(|served| served != client) {
                return false;
            }
        }

        self.score = (self.score + 1).min(SCORE_MAX);
        self.events =
            self.events.saturating_add((request.recurrence == Recurrence::NewEvent).into());
        true
    }

    pub(super) fn is_outage(&self, now_ms: f64, healthy_ms: f64) -> bool {
        let is_established = self.successes >= ESTABLISHED_SUCCESSES;
        let duration_ms = if is_established {
            ESTABLISHED_DURATION_MS.max(healthy_ms * HEALTHY_SHARE)
        } else {
            DURATION_MS
        };
        self.score >= OUTAGE_SCORE
            && self.events >= EVENTS_MIN
            && now_ms - self.since_ms >= duration_ms
    }

    pub(super) fn restart(&mut self) {
        (self.score, self.events) = (0, 0);
        self.failing_clients.clear();
    }
}
