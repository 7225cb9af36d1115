//! API keys and their rate limits.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, StatusCode, header};
use runyard_types::Digest;

use crate::headers;
use crate::response::Refusal;
use crate::route::{RateLimit, Route};

/// The keys of one deployment.
#[derive(Debug, Default)]
pub(crate) struct KeyRing {
    is_required: bool,
    by_digest: BTreeMap<Digest, ApiKey>,
}

#[derive(Debug)]
pub(crate) struct ApiKey {
    name: String,
    rate: Option<RateLimit>,
    bucket: Arc<Mutex<TokenBucket>>,
}

impl KeyRing {
    /// Returns the keys of `route`. Known keys keep the state of their rate limits.
    pub(crate) fn updated(&self, route: &Route) -> Self {
        let keys = route.keys.iter().map(|key| {
            let existing = self.by_digest.get(&key.digest);
            let bucket = existing.map(|existing| Arc::clone(&existing.bucket)).unwrap_or_default();
            (key.digest, ApiKey { name: key.name.clone(), rate: key.rate, bucket })
        });
        Self { is_required: route.requires_key, by_digest: keys.collect() }
    }

    /// Replaces the key in a request's headers with its name. Returns `None` if the deployment is
    /// open. A header that holds no key of this deployment is left for the replica.
    pub(crate) fn authenticate(&self, request: &mut HeaderMap) -> Result<Option<&ApiKey>, Refusal> {
        if !self.is_required {
            return Ok(None);
        }

        let mut matched_key = None;
        for name in [header::AUTHORIZATION, headers::API_KEY] {
            let values = request.get_all(&name).iter().map(HeaderValue::as_bytes);
            // Comparing digests reveals nothing about a key, however long it takes.
            let key = values
                .filter_map(
                    |text| if name == headers::API_KEY { Some(text) } else { bearer_token(text) },
                )
                .find_map(|text| self.by_digest.get(&Digest::of(text)));
            if key.is_some() {
                request.remove(name);
                matched_key = key;
            }
        }

        let key = matched_key.ok_or_else(|| {
            let error = "the API key is missing or invalid; send a key from `runyard deploy keys \
                         add` as `Authorization: Bearer KEY` or `x-api-key: KEY`";
            Refusal::new(StatusCode::UNAUTHORIZED, error)
        })?;
        if let Ok(name) = HeaderValue::from_str(&key.name) {
            request.insert(headers::KEY_NAME, name);
        }
        Ok(Some(key))
    }
}

fn bearer_token(authorization: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = authorization.split_at_checked("bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| token.trim_ascii())
}

impl ApiKey {
    /// Counts a request against the key's rate limit.
    pub(crate) fn charge_rate_limit(&self) -> Result<(), Refusal> {
        let Some(rate) = self.rate else { return Ok(()) };
        let token =
            self.bucket.lock().unwrap_or_else(PoisonError::into_inner).take(rate, Instant::now());
        token.map_err(|wait| {
            let error = format!(
                "key `{}` is limited to {} requests per {}; try again later",
                self.name, rate.requests, rate.period
            );
            Refusal::new(StatusCode::TOO_MANY_REQUESTS, error).retry_after(wait)
        })
    }
}

/// Holds the requests of one period and refills evenly.
#[derive(Debug, Default)]
struct TokenBucket {
    spent: f64,
    updated_at: Option<Instant>,
}

impl TokenBucket {
    /// Takes a token, or returns the time until there is one.
    fn take(&mut self, rate: RateLimit, now: Instant) -> Result<(), Duration> {
        let capacity = f64::from(rate.requests);
        let per_second = capacity * 1_000.0 / rate.period.0.max(1) as f64;
        let elapsed =
            self.updated_at.replace(now).map_or(Duration::ZERO, |updated_at| now - updated_at);
        self.spent = (self.spent - elapsed.as_secs_f64() * per_second).clamp(0.0, capacity);

        let missing_tokens = self.spent + 1.0 - capacity;
        if missing_tokens > 0.0 {
            return Err(
                Duration::try_from_secs_f64(missing_tokens / per_second).unwrap_or(Duration::MAX)
            );
        }
        self.spent += 1.0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::DurationMs;

    use super::*;

    #[test]
    fn bucket_refills_evenly_and_saves_at_most_one_period() {
        let rate = RateLimit { requests: 2, period: DurationMs(8_000) };
        let (mut bucket, start) = (TokenBucket::default(), Instant::now());
        let waits = [0, 0, 0, 3, 4, 4, 100, 100, 100].map(|second| {
            let taken = bucket.take(rate, start + Duration::from_secs(second));
            taken.err().map_or(0, |wait| wait.as_secs())
        });
        assert_eq!(waits, [0, 0, 4, 1, 0, 4, 0, 0, 4]);
    }
}
