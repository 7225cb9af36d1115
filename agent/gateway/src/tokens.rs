//! Counts the tokens that language models report, and times the first token of their streams.

use std::time::Instant;

use runyard_capture::openai::{self, TokenUsage, UsageReader};
use runyard_types::RequestCounts;
use serde_json::Value;

use crate::latency_buckets::{LATENCY_BUCKETS_MS, latency_bucket};

/// Parts of the members in which streams report tokens.
const USAGE_KEYS: [&str; 3] = ["\"prompt_tokens\"", "put_tokens\"", "\"timings\""];

/// A revision's completions since the gateway started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TokenCounts {
    /// The 2xx responses, complete or not.
    pub answers: u64,
    /// The answers without token counts, which the sums therefore omit.
    pub uncounted_answers: u64,
    pub prompt_tokens: u64,
    pub completion_tokens: u64,
    /// Streams by their time to the first token, in [`LATENCY_BUCKETS_MS`] and an overflow bucket.
    pub first_token: [u64; LATENCY_BUCKETS_MS.len() + 1],
    pub first_token_sum_ms: u64,
}

/// The token counts and timing of one answer so far.
#[derive(Debug, Default)]
pub(crate) struct TokenMeter {
    first_token_at: Option<Instant>,
    pub(crate) reader: UsageReader,
}

impl TokenMeter {
    /// Reads an event of a stream. Most need not be parsed.
    pub(crate) fn read_event(&mut self, json: &[u8]) {
        let json = String::from_utf8_lossy(json);
        let awaits_token = self.first_token_at.is_none();
        if (awaits_token || USAGE_KEYS.iter().any(|key| json.contains(key)))
            && let Ok(document) = serde_json::from_str::<Value>(&json)
        {
            self.reader.read_event(&document);
            if awaits_token && openai::has_output(&document) {
                self.first_token_at = Some(Instant::now());
            }
        }
    }

    /// Returns the counts of this one answer.
    pub(crate) fn counts(&self) -> RequestCounts {
        let TokenUsage { prompt, completion } = self.reader.usage.unwrap_or_default();
        RequestCounts {
            requests: 1,
            prompt_tokens: prompt,
            completion_tokens: completion,
            uncounted_answers: self.reader.usage.is_none().into(),
        }
    }
}

impl TokenCounts {
    /// Adds the answer to a request that was sent at `started`.
    pub(crate) fn add(&mut self, answer: &TokenMeter, started: Instant) {
        let counts = answer.counts();
        self.answers += 1;
        self.uncounted_answers += counts.uncounted_answers;
        self.prompt_tokens = self.prompt_tokens.saturating_add(counts.prompt_tokens);
        self.completion_tokens = self.completion_tokens.saturating_add(counts.completion_tokens);

        if let Some(wait) = answer.first_token_at.map(|at| at - started) {
            self.first_token[latency_bucket(wait)] += 1;
            self.first_token_sum_ms += wait.as_millis() as u64;
        }
    }
}
