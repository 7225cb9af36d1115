//! Makes a burst of failures count as one event in the tests of a revision.

use std::collections::BTreeMap;

use super::observation::EndedRequest;

/// For how long after an error nothing counts at full traffic, whichever client sent it.
const PAUSE_MS: f64 = 1_000.0;
/// For how long after an error the requests of its client do not count at full traffic.
const CLIENT_PAUSE_MS: f64 = 5_000.0;
/// A client's concurrent requests that fail within this time are one event side by side.
const BATCH_MS: f64 = 1_000.0;
/// The most entries in a map of clients. A full map is emptied.
const CLIENTS_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(super) struct BurstFilter {
    paused_until_ms: f64,
    paused_clients: BTreeMap<u64, ClientPause>,
    /// When a client's last failure counted side by side, for errors and for other failures.
    counted_failures: BTreeMap<(u64, bool), f64>,
}

#[derive(Debug)]
struct ClientPause {
    until_ms: f64,
    /// The client has had nothing but errors, each of which extends the pause.
    has_only_errors: bool,
}

impl BurstFilter {
    /// Returns whether a request counts in an error rate. A pause leaves out successes as well as
    /// errors, so it does not lower the rate of a revision that keeps failing.
    ///
    /// `is_unserved` says that no request has succeeded for long, so the client is not to blame.
    pub(super) fn admit_to_rate(&mut self, request: &EndedRequest, is_unserved: bool) -> bool {
        let (client, now_ms) = (request.profile.client, request.ended_ms);
        let is_error = request.ending.is_error();
        if let Some(pause) = self.paused_clients.get_mut(&client) {
            if now_ms < pause.until_ms {
                pause.has_only_errors &= is_error;
                if pause.has_only_errors && !is_unserved {
                    pause.until_ms = now_ms + CLIENT_PAUSE_MS;
                }
                return false;
            }
            self.paused_clients.remove(&client);
        }
        if now_ms < self.paused_until_ms {
            return false;
        }

        if is_error {
            self.paused_until_ms = now_ms + PAUSE_MS;
            let pause = ClientPause { until_ms: now_ms + CLIENT_PAUSE_MS, has_only_errors: true };
            insert_bounded(&mut self.paused_clients, client, pause);
        }
        true
    }

    /// Returns whether a request falls into a pause, without changing that pause.
    pub(super) fn is_paused(&self, request: &EndedRequest) -> bool {
        let pause = self.paused_clients.get(&request.profile.client);
        request.ended_ms < self.paused_until_ms.max(pause.map_or(0.0, |pause| pause.until_ms))
    }

    /// Returns whether a failure counts against a canary. An idle canary finishes its part of a
    /// batch of bad requests first, and would seem to have more than its share of them.
    pub(super) fn admit_to_split(&mut self, request: &EndedRequest) -> bool {
        let key = (request.profile.client, request.ending.is_error());
        let is_in_batch = self.counted_failures.get(&key).is_some_and(|&counted_ms| {
            request.started_ms < counted_ms && request.ended_ms < counted_ms + BATCH_MS
        });
        if !is_in_batch {
            insert_bounded(&mut self.counted_failures, key, request.ended_ms);
        }
        !is_in_batch
    }
}

fn insert_bounded<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V) {
    if map.len() >= CLIENTS_MAX {
        map.clear();
    }
    map.insert(key, value);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::RequestEnding::ServerError;

    #[test]
    fn client_with_only_errors_counts_again_once_nobody_is_served() {
        for (is_unserved, expected) in [(false, 1), (true, 4)] {
            let mut filter = BurstFilter::default();
            let errors = (0..20).map(|s| EndedRequest::at(f64::from(s) * 1e3, ServerError, 0));
            let counted = errors.filter(|error| filter.admit_to_rate(error, is_unserved));
            assert_eq!(counted.count(), expected);
        }
    }
}
