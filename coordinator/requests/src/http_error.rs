//! Converts a gRPC status to an HTTP error response with a JSON body.

use axum::Json;
use axum::http::header::{RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use runyard_transport::retry::{RetryDecision, classify};
use serde_json::json;
use tonic::{Code, Status};

/// The `api_version` field of JSON responses.
pub const API_VERSION: &str = "runyard.v1";

/// An error that is rendered as a JSON response.
#[derive(Debug)]
pub struct ApiError(pub Status);

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        Self(status)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let (http_status, error_code) = http_code(self.0.code());
        let mut response = json_error_response(http_status, error_code, self.0.message());
        if http_status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let RetryDecision::Retry { after: Some(after) } = classify(&self.0) {
            let seconds = after.as_millis().div_ceil(1_000) as u64;
            response.headers_mut().insert(RETRY_AFTER, seconds.into());
        }
        response.extensions_mut().insert(self.0);
        response
    }
}

/// Builds an error response with a stable machine-readable code and a human-readable message.
pub fn json_error_response(http_status: StatusCode, error_code: &str, message: &str) -> Response {
    let body =
        json!({ "api_version": API_VERSION, "error": { "code": error_code, "message": message } });
    (http_status, Json(body)).into_response()
}

/// Maps a gRPC code to an HTTP status, following the comments of `google.rpc.Code`.
fn http_code(code: Code) -> (StatusCode, &'static str) {
    match code {
        Code::Ok => (StatusCode::OK, "ok"),
        Code::InvalidArgument => (StatusCode::BAD_REQUEST, "invalid_argument"),
        Code::FailedPrecondition => (StatusCode::BAD_REQUEST, "failed_precondition"),
        Code::OutOfRange => (StatusCode::BAD_REQUEST, "out_of_range"),
        Code::Unauthenticated => (StatusCode::UNAUTHORIZED, "unauthenticated"),
        Code::PermissionDenied => (StatusCode::FORBIDDEN, "permission_denied"),
        Code::NotFound => (StatusCode::NOT_FOUND, "not_found"),
        Code::AlreadyExists => (StatusCode::CONFLICT, "already_exists"),
        Code::Aborted => (StatusCode::CONFLICT, "aborted"),
        Code::ResourceExhausted => (StatusCode::TOO_MANY_REQUESTS, "resource_exhausted"),
        Code::Unimplemented => (StatusCode::NOT_IMPLEMENTED, "unimplemented"),
        Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        Code::DeadlineExceeded => (StatusCode::GATEWAY_TIMEOUT, "deadline_exceeded"),
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => {
            (StatusCode::INTERNAL_SERVER_ERROR, "internal")
        }
    }
}

/// Converts `status` to an HTTP error response.
pub fn status_response(status: Status) -> Response {
    ApiError(status).into_response()
}
