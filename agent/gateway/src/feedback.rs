//! The feedback endpoint, `POST /DEPLOYMENT/-/feedback {"request_id": …, "score": …}`. Clients use
//! it to rate responses, because a bad model still returns 200.
//!
//! A score of 0 or less marks the response as bad and counts as an error of the revision that
//! served it. Thumbs up and down can therefore be sent as 1 and 0, or as 1 and −1. Each response
//! accepts one score, as long as it is among the last [`RECENT_MAX`] of its deployment.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::json;

use crate::body::ResponseBody;
use crate::deployment::Deployment;
use crate::response;
use crate::revision::Revision;
use crate::traffic_split::TrafficShares;

/// Number of recent responses per deployment that can still receive feedback.
const RECENT_MAX: usize = 65_536;
const BODY_MAX: usize = 4 * 1024;

/// Remembers which revision served each recent response.
#[derive(Debug, Default)]
pub(crate) struct RecentResponses {
    by_id: HashMap<Bytes, ServedResponse>,
    /// Request IDs with their sequence numbers. A reused ID appears more than once.
    oldest_first: VecDeque<(Bytes, u64)>,
    count: u64,
}

#[derive(Debug)]
struct ServedResponse {
    number: u64,
    revision: Arc<Revision>,
    /// `None` if the request was not routed at random, in which case the error monitor must not see
    /// it.
    shares: Option<Arc<TrafficShares>>,
    is_error: bool,
}

#[derive(Deserialize)]
struct Feedback {
    request_id: String,
    score: f64,
}

impl Deployment {
    /// Records which revision served a request. A reused ID refers to its latest response.
    pub(crate) fn remember(
        &self,
        id: &HeaderValue,
        revision: &Arc<Revision>,
        shares: Option<Arc<TrafficShares>>,
        is_error: bool,
    ) {
        let id = Bytes::copy_from_slice(id.as_bytes());
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.count += 1;
        let number = recent.count;
        let given = ServedResponse { number, revision: Arc::clone(revision), shares, is_error };
        recent.by_id.insert(id.clone(), given);
        recent.oldest_first.push_back((id, number));
        if recent.oldest_first.len() <= RECENT_MAX {
            return;
        }
        if let Some((oldest, number)) = recent.oldest_first.pop_front()
            && recent.by_id.get(&oldest).is_some_and(|given| given.number == number)
        {
            recent.by_id.remove(&oldest);
        }
    }

    /// Records a score. Returns the revision that served the request, or `None` if the ID is
    /// unknown.
    fn score(&self, id: &str, is_bad: bool) -> Option<u32> {
        let given = {
            let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
            recent.by_id.remove(id.as_bytes())?
        };
        // A response that was an error has already been counted.
        if !given.is_error {
            if is_bad {
                given.revision.counters.errors.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(shares) = &given.shares {
                self.observe(given.revision.number, shares, is_bad);
            }
        }
        Some(given.revision.number)
    }
}

/// Handles a request to `/-/feedback`.
pub(crate) async fn take(
    deployment: &Deployment,
    method: &Method,
    headers: &HeaderMap,
    body: Incoming,
) -> Response<ResponseBody> {
    if method != Method::POST {
        let mut answer = response::refused(
            StatusCode::METHOD_NOT_ALLOWED,
            "feedback must be sent with POST: {\"request_id\": \"…\", \"score\": 1}",
        );
        answer.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
        return answer;
    }
    // Requiring JSON blocks cross-origin pages: a browser cannot send it without a CORS preflight.
    let kind = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_json = kind.is_some_and(|kind| {
        kind.split(';').next().is_some_and(|k| k.trim().eq_ignore_ascii_case("application/json"))
    });
    if !is_json {
        let error = "feedback must be JSON: set content-type: application/json";
        return response::refused(StatusCode::UNSUPPORTED_MEDIA_TYPE, error);
    }
    if headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site") {
        let error = "cross-site feedback requests are not allowed";
        return response::refused(StatusCode::FORBIDDEN, error);
    }
    let Ok(body) = Limited::new(body, BODY_MAX).collect().await else {
        let error = format!("feedback must be at most {BODY_MAX} bytes");
        return response::refused(StatusCode::PAYLOAD_TOO_LARGE, &error);
    };
    let feedback: Feedback = match serde_json::from_slice(&body.to_bytes()) {
        Ok(feedback) => feedback,
        Err(error) => {
            let error = format!(
                "invalid feedback, expected {{\"request_id\": \"…\", \"score\": 1}}: {error}"
            );
            return response::refused(StatusCode::BAD_REQUEST, &error);
        }
    };
    match deployment.score(&feedback.request_id, feedback.score <= 0.0) {
        Some(revision) => response::ok(&json!({ "revision": revision })),
        None => response::refused(
            StatusCode::NOT_FOUND,
            "this request ID (the x-request-id of a response) is unknown, has expired, or already has feedback",
        ),
    }
}
