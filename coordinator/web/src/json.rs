//! Converts gRPC responses to JSON, and answers requests for unknown paths.

use axum::Json;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::Response;
use runyard_requests::http_error::{API_VERSION, ApiError, json_error_response};
use serde_json::Value;
use tonic::Status;

/// The return type of JSON handlers.
pub(crate) type JsonResult = Result<Json<Value>, ApiError>;

/// Converts a message of the protobuf type `name` to JSON.
pub(crate) fn message_to_json(
    name: &str,
    message: &impl prost::Message,
) -> Result<Value, ApiError> {
    runyard_proto::to_json(name, message).map_err(|error| {
        ApiError(Status::internal(format!("failed to encode the response as JSON: {error}")))
    })
}

/// Converts a message to a JSON response.
pub(crate) fn message_response(name: &str, message: &impl prost::Message) -> JsonResult {
    message_to_json(name, message).map(Json)
}

/// Converts a list message, which has `index` and `items`, to a JSON response, and adds
/// `api_version`.
pub(crate) fn list_response(name: &str, message: &impl prost::Message) -> JsonResult {
    let mut value = message_to_json(name, message)?;
    if let Some(fields) = value.as_object_mut() {
        fields.insert("api_version".to_owned(), API_VERSION.into());
    }
    Ok(Json(value))
}

/// Handles paths that match neither an HTTP route nor a known gRPC service.
pub(crate) async fn unknown_path(request: Request) -> Response {
    let is_grpc = request
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
    if is_grpc {
        let text = format!(
            "this coordinator has no service {}; it may be older than the client",
            request.uri().path()
        );
        return Status::unimplemented(text).into_http::<axum::body::Body>();
    }

    json_error_response(
        StatusCode::NOT_FOUND,
        "not_found",
        "not found; the web UI is at /, and the JSON API is under /api/v1/",
    )
}
