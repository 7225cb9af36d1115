//! API keys and their rate limits.
//!
//! The gateway's [`KeyDirectory`] recognizes the keys of all deployments, so that none reaches any
//! replica. A deployment's [`KeyRing`] has those that may call it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use runyard_types::{API_KEY_PREFIX, DeploymentName, Digest, ProjectName, URL_KEY_SEPARATOR};

use crate::headers;
use crate::response::Refusal;
use crate::route::{RateLimit, Route, RouteKey};

static KEY_HEADERS: [HeaderName; 2] = [header::AUTHORIZATION, headers::API_KEY];

/// The keys of all routes. A client of the API can give one text to several keys.
#[derive(Debug, Default)]
pub(crate) struct KeyDirectory(BTreeMap<Digest, Vec<Arc<ApiKey>>>);

/// The keys that may call one deployment.
#[derive(Debug, Default)]
pub(crate) struct KeyRing {
    is_required: bool,
    is_required_for_labels: bool,
    by_digest: BTreeMap<Digest, Arc<ApiKey>>,
}

#[derive(Debug)]
pub(crate) struct ApiKey {
    project: ProjectName,
    /// `None` if the key covers the project.
    deployment: Option<DeploymentName>,
    pub(crate) name: Arc<str>,
    rate: Option<RateLimit>,
    bucket: Arc<Mutex<TokenBucket>>,
}

/// Runyard's keys among a request's headers, whether they are valid or not.
#[derive(Debug, Default)]
pub(crate) struct PresentedKeys {
    digests: Vec<Digest>,
    /// Whether each of `KEY_HEADERS` has one.
    is_in_header: [bool; 2],
}

impl KeyDirectory {
    /// Adds the keys of `route`, and returns its deployment's ring. Keys that `previous` has keep the
    /// state of their rate limits. A gateway is exposed if other hosts can reach it.
    pub(crate) fn add(&mut self, route: &Route, previous: &Self, is_exposed: bool) -> KeyRing {
        let by_digest = route.keys.iter().map(|key| {
            let added = self.find(route, key).cloned().unwrap_or_else(|| {
                let bucket = previous.find(route, key).map(|known| Arc::clone(&known.bucket));
                let added = Arc::new(ApiKey {
                    project: route.project.clone(),
                    deployment: (!key.covers_project).then(|| route.deployment.clone()),
                    name: key.name.as_str().into(),
                    rate: key.rate,
                    bucket: bucket.unwrap_or_default(),
                });
                self.0.entry(key.digest).or_default().push(Arc::clone(&added));
                added
            });
            (key.digest, added)
        });
        KeyRing {
            is_required: route.requires_key && (is_exposed || !route.is_open_on_loopback),
            is_required_for_labels: route.labels_require_key && is_exposed,
            by_digest: by_digest.collect(),
        }
    }

    fn find(&self, route: &Route, key: &RouteKey) -> Option<&Arc<ApiKey>> {
        let deployment = (!key.covers_project).then_some(&route.deployment);
        let mut candidates = self.0.get(&key.digest)?.iter();
        candidates.find(|it| it.project == route.project && it.deployment.as_ref() == deployment)
    }

    /// Finds the keys in a request. A revoked key is recognized by its prefix.
    pub(crate) fn presented_in(&self, request: &Parts) -> PresentedKeys {
        let mut presented = PresentedKeys::default();
        // A stage has its run's key in the URL. A key in a header takes precedence.
        let first_segment = request.uri.path().split('/').nth(1).unwrap_or_default();
        if let Some((_, key)) = first_segment.split_once(URL_KEY_SEPARATOR) {
            presented.digests.push(Digest::of(key.as_bytes()));
        }

        for (name, value) in &request.headers {
            let Some(position) = KEY_HEADERS.iter().position(|it| it == name) else { continue };
            let text = match value.as_bytes() {
                text if name == headers::API_KEY => text,
                text => bearer_token(text).unwrap_or(text),
            };
            // Comparing digests reveals nothing about a key, however long it takes.
            let digest = Digest::of(text);
            if self.0.contains_key(&digest) || text.starts_with(API_KEY_PREFIX.as_bytes()) {
                presented.digests.push(digest);
                presented.is_in_header[position] = true;
            }
        }
        presented
    }

    /// Returns the project of a request's key, or `None` if it has no key of Runyard's.
    pub(crate) fn project_of(&self, keys: &PresentedKeys) -> Result<Option<&ProjectName>, Refusal> {
        match keys.digests.iter().rev().find_map(|digest| self.0.get(digest)?.first()) {
            Some(key) => Ok(Some(&key.project)),
            None if keys.digests.is_empty() => Ok(None),
            None => {
                let error = "the API key is invalid or revoked, or none of its deployments is served; \
                             see `runyard deploy keys ls`";
                Err(Refusal::new(StatusCode::UNAUTHORIZED, error))
            }
        }
    }
}

impl KeyRing {
    /// Returns whether a request with these keys may call the deployment.
    pub(crate) fn admits(&self, keys: &PresentedKeys) -> bool {
        !self.is_required || self.find(keys).is_some()
    }

    fn find(&self, keys: &PresentedKeys) -> Option<&Arc<ApiKey>> {
        keys.digests.iter().rev().find_map(|digest| self.by_digest.get(digest))
    }

    /// Removes the presented keys from a request's headers, and adds the name of the one that may call
    /// the deployment. Returns `None` if an open deployment gets none. A header that holds no key of
    /// Runyard's is left for the replica.
    pub(crate) fn authenticate(
        &self,
        keys: &PresentedKeys,
        request: &mut HeaderMap,
        is_feedback: bool,
    ) -> Result<Option<&Arc<ApiKey>>, Refusal> {
        for (name, has_key) in KEY_HEADERS.iter().zip(keys.is_in_header) {
            if has_key {
                request.remove(name);
            }
        }

        let key = self.find(keys);
        if key.is_none() && (self.is_required || is_feedback && self.is_required_for_labels) {
            let error = "the API key is missing or invalid; send a key from `runyard deploy keys \
                         add` as `Authorization: Bearer KEY` or `x-api-key: KEY`";
            return Err(Refusal::new(StatusCode::UNAUTHORIZED, error));
        }
        if let Some(name) = key.and_then(|key| HeaderValue::from_str(&key.name).ok()) {
            request.insert(headers::KEY_NAME, name);
        }
        Ok(key)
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
