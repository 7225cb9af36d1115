//! The errors that the agent's MLflow endpoint itself gives to stages, in MLflow's form.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use runyard_transport::retry::{RetryDecision, classify};
use serde_json::json;
use tonic::{Code, Status};

/// Why a request got no answer from the coordinator.
#[derive(Debug)]
pub(super) enum EndpointError {
    /// The secret in the request's URL is not that of a running worker.
    Expired,
    Denied(String),
    BadRequest(String),
    /// The client should try again.
    Unavailable(String),
}

impl From<Status> for EndpointError {
    fn from(status: Status) -> Self {
        let message = status.message();
        let is_transient = classify(&status) != RetryDecision::Final;
        match status.code() {
            Code::PermissionDenied | Code::NotFound | Code::FailedPrecondition => {
                Self::Denied(message.to_owned())
            }
            code if is_transient || code == Code::DeadlineExceeded || code == Code::Cancelled => {
                Self::Unavailable(format!("the agent cannot reach the coordinator: {message}"))
            }
            _ => Self::BadRequest(format!("the coordinator refused the request: {message}")),
        }
    }
}

impl IntoResponse for EndpointError {
    fn into_response(self) -> Response {
        let (status, code, message) = match self {
            Self::Expired => (
                StatusCode::FORBIDDEN,
                "PERMISSION_DENIED",
                "this address belongs to no running attempt; each attempt must use its own \
                 MLFLOW_TRACKING_URI, not one that was saved earlier"
                    .to_owned(),
            ),
            Self::Denied(message) => (StatusCode::FORBIDDEN, "PERMISSION_DENIED", message),
            Self::BadRequest(message) => (StatusCode::BAD_REQUEST, "BAD_REQUEST", message),
            // Unlike 503, this status makes the client retry every kind of request.
            Self::Unavailable(message) => {
                (StatusCode::TOO_MANY_REQUESTS, "TEMPORARILY_UNAVAILABLE", message)
            }
        };
        (status, Json(json!({ "error_code": code, "message": message }))).into_response()
    }
}
