//! The counters of one revision's requests. Their size does not depend on what a gateway sends.

use std::collections::BTreeMap;

use runyard_proto::agent::RevisionReport;
use serde::{Deserialize, Serialize};

const OUTCOMES: [&str; 4] = ["success", "client_error", "server_error", "abandoned"];
const UNAVAILABLE: &str = "unavailable";
/// The upper bounds of the gateways' latency buckets. The last one stands for no bound.
const LATENCY_BOUNDS_MS: [u32; 14] =
    [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, u32::MAX];

/// Counts of requests to one revision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficCounts {
    /// The requests that were sent to a replica.
    pub requests: u64,
    /// The requests that were refused because of overload.
    pub rejected: u64,
    outcomes: [u64; OUTCOMES.len()],
    latency: [u64; LATENCY_BOUNDS_MS.len()],
    /// A further outcome. The history that release 0.3.0 stored fixes the length of `outcomes`.
    #[serde(default)]
    unavailable: u64,
    /// The history does not store these.
    #[serde(skip)]
    pub tokens: TokenTotals,
}

/// Counts of one revision's OpenAI completions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenTotals {
    pub prompt: u64,
    pub completion: u64,
    /// The answers whose tokens are unknown.
    pub uncounted: u64,
    first_token: [u64; LATENCY_BOUNDS_MS.len()],
}

impl TrafficCounts {
    pub(super) fn of(report: &RevisionReport) -> Self {
        let tokens = report.tokens.clone().unwrap_or_default();
        let outcomes = OUTCOMES.map(|name| report.outcomes.get(name).copied().unwrap_or(0));
        let unavailable = report.outcomes.get(UNAVAILABLE).copied().unwrap_or(0);
        Self {
            requests: report.requests,
            rejected: report.rejected,
            outcomes,
            latency: buckets(&report.latency_ms),
            unavailable,
            tokens: TokenTotals {
                prompt: tokens.prompt_tokens,
                completion: tokens.completion_tokens,
                uncounted: tokens.uncounted_answers,
                first_token: buckets(&tokens.first_token_ms),
            },
        }
    }

    /// Returns what one gateway has counted since `previous`. If any counter fell, the gateway has
    /// restarted, and all of them began at zero.
    pub(super) fn growth_since(mut self, previous: &Self) -> Self {
        if self.values().zip(previous.values()).all(|(now, before)| now >= before) {
            self.values_mut().zip(previous.values()).for_each(|(now, before)| *now -= before);
        }
        self
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (sum, value) in self.values_mut().zip(other.values()) {
            *sum = sum.saturating_add(value);
        }
    }

    /// Returns the number of ended requests by outcome.
    pub fn outcomes(&self) -> impl Iterator<Item = (&'static str, u64)> {
        OUTCOMES.into_iter().zip(self.outcomes).chain([(UNAVAILABLE, self.unavailable)])
    }

    /// Returns each bucket's upper bound, with the responses whose first byte fell into it.
    pub fn latency_ms(&self) -> impl Iterator<Item = (u32, u64)> {
        LATENCY_BOUNDS_MS.into_iter().zip(self.latency)
    }

    /// Returns each bucket's bound and count for the streams' time to first token.
    pub fn first_token_ms(&self) -> impl Iterator<Item = (u32, u64)> {
        LATENCY_BOUNDS_MS.into_iter().zip(self.tokens.first_token)
    }

    fn values(&self) -> impl Iterator<Item = u64> + use<> {
        let TokenTotals { prompt, completion, uncounted, first_token } = self.tokens;
        [self.requests, self.rejected, self.unavailable, prompt, completion, uncounted]
            .into_iter()
            .chain(self.outcomes)
            .chain(self.latency)
            .chain(first_token)
    }

    fn values_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        let Self { requests, rejected, outcomes, latency, unavailable, tokens } = self;
        let TokenTotals { prompt, completion, uncounted, first_token } = tokens;
        [requests, rejected, unavailable, prompt, completion, uncounted]
            .into_iter()
            .chain(outcomes)
            .chain(latency)
            .chain(first_token)
    }
}

fn buckets(reported: &BTreeMap<u32, u64>) -> [u64; LATENCY_BOUNDS_MS.len()] {
    let mut buckets = [0_u64; LATENCY_BOUNDS_MS.len()];
    for (reported_bound, count) in reported {
        let index = LATENCY_BOUNDS_MS.partition_point(|bound| bound < reported_bound);
        buckets[index] = buckets[index].saturating_add(*count);
    }
    buckets
}
