//! The feedback endpoint, `POST /DEPLOYMENT/-/feedback {"request_id": …, "score": …}`. Clients use
//! it to rate responses, because a bad model still returns 200.
//!
//! With `watch.feedback`, scores are compared with the old revision's. Otherwise a score of 0 or
//! less counts as an error, so thumbs up and down can be sent as 1 and 0, or as 1 and −1. Each
//! response accepts one score, as long as it is among the recent responses of its deployment.

use std::sync::atomic::Ordering;
use std::time::Instant;

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body;
use serde::Deserialize;
use serde_json::json;

use crate::body::ResponseBody;
use crate::deployment::Deployment;
use crate::recent_responses::ServedResponse;
use crate::response;

const BODY_MAX: usize = 4 * 1024;

#[derive(Deserialize)]
struct Feedback {
    request_id: String,
    score: f64,
}

impl Deployment {
    /// Records a score. Returns the revision that served the request, or `None` if the ID is
    /// unknown.
    fn record_score(&self, id: &str, score: f64) -> Option<u32> {
        let ServedResponse { revision, ticket, is_error } =
            self.recent_responses().take(id.as_bytes())?;

        // A response that was an error has already been counted.
        if !is_error {
            if self.watch.is_error_score(revision.number, score) {
                revision.counters.errors.fetch_add(1, Ordering::Relaxed);
            }
            // Only a request that was routed at random has a ticket, and counts in the comparison.
            for regressed_revision in ticket
                .iter()
                .flat_map(|ticket| self.watch.record_score(ticket, score, Instant::now()))
            {
                self.roll_back_or_alarm(regressed_revision);
            }
        }
        Some(revision.number)
    }
}

/// Handles a request to `/-/feedback`.
pub(crate) async fn handle(
    deployment: &Deployment,
    method: &Method,
    headers: &HeaderMap,
    body: impl Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
) -> Response<ResponseBody> {
    if method != Method::POST {
        let mut refusal = response::json_error(
            StatusCode::METHOD_NOT_ALLOWED,
            "feedback must be sent with POST: {\"request_id\": \"…\", \"score\": 1}",
        );
        refusal.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
        return refusal;
    }

    // Requiring JSON blocks cross-origin pages: a browser cannot send it without a CORS preflight.
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_json = content_type.is_some_and(|content_type| {
        content_type
            .split(';')
            .next()
            .is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case("application/json"))
    });
    if !is_json {
        let error = "feedback must be JSON: set content-type: application/json";
        return response::json_error(StatusCode::UNSUPPORTED_MEDIA_TYPE, error);
    }
    if headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site") {
        let error = "cross-site feedback requests are not allowed";
        return response::json_error(StatusCode::FORBIDDEN, error);
    }

    let Ok(body) = Limited::new(body, BODY_MAX).collect().await else {
        let error = format!("feedback must be at most {BODY_MAX} bytes");
        return response::json_error(StatusCode::PAYLOAD_TOO_LARGE, &error);
    };
    let feedback: Feedback = match serde_json::from_slice(&body.to_bytes()) {
        Ok(feedback) => feedback,
        Err(error) => {
            let error = format!(
                "invalid feedback, expected {{\"request_id\": \"…\", \"score\": 1}}: {error}"
            );
            return response::json_error(StatusCode::BAD_REQUEST, &error);
        }
    };

    match deployment.record_score(&feedback.request_id, feedback.score) {
        Some(revision) => response::ok(&json!({ "revision": revision })),
        None => response::json_error(
            StatusCode::NOT_FOUND,
            "this request ID (the x-request-id of a response) is unknown, has expired, or already has feedback",
        ),
    }
}
