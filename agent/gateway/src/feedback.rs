//! The feedback endpoint, `POST /DEPLOYMENT/-/feedback {"request_id": …, "score": …}`. Clients use
//! it to rate responses, because a bad model still returns 200.
//!
//! Scores are compared with the old revision's. Only before version 3 of the pipeline file, and
//! without `watch.feedback`, does a score of 0 or less count as an error instead. Each
//! response accepts one score, as long as it is among the recent responses of its deployment.
//!
//! A `label` goes to the captured dataset, where the leader finds its rows. It can therefore be sent
//! at any time and to any gateway. A score is stored there too, with its `comment`.

mod message;

use std::sync::atomic::Ordering;
use std::time::Instant;

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Body;
use runyard_capture::record::SkipReason;
use runyard_types::TimestampMs;
use serde_json::json;

use self::message::Feedback;
use crate::body::ResponseBody;
use crate::deployment::Deployment;
use crate::recent_responses::ServedResponse;
use crate::response::{self, Refusal};

const BODY_MAX: usize = 4 * 1024;
/// The limit for a deployment that captures, where feedback can have a label for each row of a batch.
const LABELLED_BODY_MAX: usize = 64 * 1024;
const UNKNOWN_REQUEST: &str = "this request ID (the x-request-id of a response) is unknown, has expired, or already has feedback";

impl Deployment {
    /// Records a score. Returns the revision that served the request, or `None` if the ID is
    /// unknown.
    fn record_score(&self, id: &str, score: f64) -> Option<u32> {
        let ServedResponse { revision, ticket, is_error } =
            self.recent_responses().take(id.as_bytes())?;

        // A response that was an error has already been counted.
        if !is_error {
            if score <= 0.0 && revision.spec().watch.counts_scores_as_errors() {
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

    let body_max = if deployment.capture.load().is_some() { LABELLED_BODY_MAX } else { BODY_MAX };
    let Ok(body) = Limited::new(body, body_max).collect().await else {
        let error = format!("feedback must be at most {body_max} bytes");
        return response::json_error(StatusCode::PAYLOAD_TOO_LARGE, &error);
    };

    match Feedback::parse(&body.to_bytes()) {
        Ok(feedback) => record(deployment, &feedback).await,
        Err(error) => {
            let error = format!(
                "invalid feedback, expected {{\"request_id\": \"…\", \"score\": 1}}: {error}"
            );
            response::json_error(StatusCode::BAD_REQUEST, &error)
        }
    }
}

/// Records the label and then the score, so that a client can repeat both after a 503.
async fn record(deployment: &Deployment, feedback: &Feedback) -> Response<ResponseBody> {
    let (mut answer, mut is_label_stored) = (json!({}), false);
    if feedback.has_label() {
        match store_label(deployment, feedback).await {
            Ok(()) => is_label_stored = true,
            Err(LabelError::Unavailable(reason)) => {
                let refusal =
                    Refusal::unavailable("failed to store the label".into(), reason.into());
                return refusal.into_response(response::ErrorForm::Json);
            }
            Err(LabelError::Refused(reason)) => {
                let problem = format!("the label was not stored: {reason}");
                if feedback.score().is_none() {
                    return response::json_error(StatusCode::BAD_REQUEST, &problem);
                }
                // The score must still reach the watch, so its status stands.
                add_warning(&mut answer, problem);
            }
        }
        answer["label_stored"] = is_label_stored.into();
    }

    // The watch must not wait for the disk.
    let counted = feedback.score().map(|(id, score)| deployment.record_score(id, score));
    let stored = store_rating(deployment, feedback).await;
    if let Some(stored) = stored {
        answer["score_stored"] = stored.is_ok().into();
        if let Err(reason) = stored {
            add_warning(&mut answer, format!("the score was not stored: {reason}"));
        }
    }

    let is_remembered =
        |(id, _): (&str, f64)| deployment.recent_responses().contains(id.as_bytes());
    match counted {
        Some(Some(revision)) => answer["revision"] = revision.into(),
        Some(None) if stored == Some(Ok(())) && feedback.score().is_some_and(is_remembered) => {
            add_warning(&mut answer, "the watch counts only a response's first score".to_owned());
        }
        Some(None) if is_label_stored => {
            add_warning(&mut answer, format!("the score was not counted: {UNKNOWN_REQUEST}"));
        }
        Some(None) => {
            answer["error"] = UNKNOWN_REQUEST.into();
            return response::json_response(StatusCode::NOT_FOUND, &answer);
        }
        None => {}
    }
    response::ok(&answer)
}

fn add_warning(answer: &mut serde_json::Value, warning: String) {
    let joined = answer["warning"].as_str().map(|earlier| format!("{earlier}; {warning}"));
    answer["warning"] = joined.unwrap_or(warning).into();
}

/// Returns `None` without a score or a `capture`. A score that the watch refuses is stored too, so
/// that a user can take back a thumbs-up before it becomes training data.
async fn store_rating(
    deployment: &Deployment,
    feedback: &Feedback,
) -> Option<Result<(), &'static str>> {
    let target = deployment.capture.load_full()?;
    let rating = feedback.rating(TimestampMs(runyard_support::wall_ms()))?;
    Some(target.store_label(rating).await)
}

/// Why a label is not in the spool.
enum LabelError {
    Refused(String),
    /// Sending it again may help.
    Unavailable(&'static str),
}

async fn store_label(deployment: &Deployment, feedback: &Feedback) -> Result<(), LabelError> {
    let Some(target) = deployment.capture.load_full() else {
        let name = &deployment.name;
        if !deployment.has_logged_lost_label.swap(true, Ordering::Relaxed) {
            tracing::warn!(deployment = %name, "feedback has labels, which need `capture`");
        }
        let reason =
            format!("`{name}` has no `capture`; add it to the deploy stage to keep labels");
        return Err(LabelError::Refused(reason));
    };

    let received = TimestampMs(runyard_support::wall_ms());
    let label = feedback.label(target.settings.key.as_deref(), received).map_err(|reason| {
        target.count(SkipReason::InvalidLabel);
        LabelError::Refused(reason)
    })?;
    target.store_label(label).await.map_err(LabelError::Unavailable)
}
