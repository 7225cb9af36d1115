//! MLflow's error form: a JSON object with `error_code` and `message`.
//!
//! The client retries the statuses 408, 429, 500, 502, 503 and 504 for about four minutes and then drops the message, so only
//! transient errors use them. It repeats a request that creates something only after a 408 or 429, so 429 is used whenever the
//! request was not executed. No error has `Retry-After`: the client would stop doubling its delay, and give up within seconds.

use axum::Json;
use axum::http::header::WWW_AUTHENTICATE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use runyard_requests::audit::pending_record::AuditOutcome;
use runyard_tracking::TrackingError;
use runyard_transport::retry::{RetryDecision, busy_status, classify, is_not_executed};
use serde_json::{Value, json};
use tonic::{Code, Status};

/// An error of an MLflow call. A response made from it keeps it as an extension, for the audit log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct MlflowError {
    status: StatusCode,
    /// A name from MLflow's `ErrorCode` enum.
    code: &'static str,
    message: String,
}

impl MlflowError {
    fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID_PARAMETER_VALUE", message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "RESOURCE_DOES_NOT_EXIST", message)
    }

    pub(crate) fn already_exists(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "RESOURCE_ALREADY_EXISTS", message)
    }

    pub fn denied(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "PERMISSION_DENIED", message)
    }

    pub fn unauthenticated(message: impl Into<String>) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "UNAUTHENTICATED", message)
    }

    /// Returns the error for a call that Runyard does not serve.
    pub(crate) fn not_served(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "ENDPOINT_NOT_FOUND", message)
    }

    pub(crate) fn too_large(message: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "INVALID_PARAMETER_VALUE", message)
    }

    /// Returns the error for a quota, limit or disk that is used up.
    pub(crate) fn exhausted(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INSUFFICIENT_STORAGE, "RESOURCE_EXHAUSTED", message)
    }

    /// Returns the error for a request whose body stalled or broke off.
    pub fn incomplete(message: impl Into<String>) -> Self {
        Self::new(StatusCode::REQUEST_TIMEOUT, "DEADLINE_EXCEEDED", message)
    }

    /// Returns a transient error for a request that may have taken effect.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "TEMPORARILY_UNAVAILABLE", message)
    }

    /// Returns the error for a fault of the coordinator that a retry does not cure.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FAILED_DEPENDENCY, "INTERNAL_ERROR", message)
    }

    pub(crate) fn audit_outcome(&self) -> AuditOutcome {
        match self.status {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                AuditOutcome::Refused(self.message.clone())
            }
            _ => AuditOutcome::Failed(self.message.clone()),
        }
    }
}

impl From<Status> for MlflowError {
    fn from(status: Status) -> Self {
        let message = status.message();
        match status.code() {
            Code::InvalidArgument | Code::FailedPrecondition => Self::invalid(message),
            Code::OutOfRange => Self::too_large(message),
            Code::NotFound => Self::not_found(message),
            Code::AlreadyExists => Self::already_exists(message),
            Code::PermissionDenied => Self::denied(message),
            Code::Unauthenticated => Self::unauthenticated(message),
            Code::Unimplemented => Self::not_served(message),
            Code::ResourceExhausted if classify(&status) == RetryDecision::Final => {
                Self::exhausted(message)
            }
            Code::ResourceExhausted => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "REQUEST_LIMIT_EXCEEDED", message)
            }
            Code::Unavailable if is_not_executed(&status) => {
                Self::new(StatusCode::TOO_MANY_REQUESTS, "TEMPORARILY_UNAVAILABLE", message)
            }
            Code::Unavailable | Code::Aborted | Code::Cancelled | Code::DeadlineExceeded => {
                Self::unavailable(message)
            }
            Code::Ok | Code::Unknown | Code::Internal | Code::DataLoss => Self::internal(message),
        }
    }
}

impl IntoResponse for MlflowError {
    fn into_response(self) -> Response {
        let body = json!({ "error_code": self.code, "message": self.message });
        let mut response = (self.status, Json(body)).into_response();
        // Never `Basic`: a browser would ask for a password and then send it with every request.
        if self.status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

/// Converts an error that the request router produced itself, such as "no leader", to MLflow's form. Such a response has its
/// `Status` as an extension.
pub fn from_router_error(mut response: Response) -> Response {
    match response.extensions_mut().remove::<Status>() {
        Some(status) => MlflowError::from(status).into_response(),
        None => response,
    }
}

pub(crate) type MlflowResult = Result<Json<Value>, MlflowError>;

impl From<TrackingError> for MlflowError {
    fn from(error: TrackingError) -> Self {
        match error {
            TrackingError::NotFound(message) => Self::not_found(message),
            TrackingError::AlreadyExists(message) => Self::already_exists(message),
            TrackingError::Invalid(message) => Self::invalid(message),
            TrackingError::Refused(message) => Self::exhausted(message),
            TrackingError::Busy(message) => busy_status(message).into(),
            TrackingError::Unavailable(message) => Self::unavailable(message),
            TrackingError::Internal(message) => Self::internal(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_transport::retry::{busy_status, not_executed_status};

    use super::*;

    #[test]
    fn only_transient_errors_get_a_status_that_the_client_retries() {
        for (status, expected, code) in [
            (busy_status("overloaded"), 429, "REQUEST_LIMIT_EXCEEDED"),
            (not_executed_status("no leader"), 429, "TEMPORARILY_UNAVAILABLE"),
            (Status::unavailable("the leader has changed"), 503, "TEMPORARILY_UNAVAILABLE"),
            (Status::resource_exhausted("quota"), 507, "RESOURCE_EXHAUSTED"),
            (Status::out_of_range("too large"), 413, "INVALID_PARAMETER_VALUE"),
            (Status::data_loss("a damaged pack"), 424, "INTERNAL_ERROR"),
            (Status::failed_precondition("protected"), 400, "INVALID_PARAMETER_VALUE"),
            (Status::already_exists("a name"), 400, "RESOURCE_ALREADY_EXISTS"),
        ] {
            let error = MlflowError::from(status);
            assert_eq!((error.status.as_u16(), error.code), (expected, code));
        }
    }
}
