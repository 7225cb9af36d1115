//! What the gateway knows of gRPC: statuses and health checks.

use bytes::{BufMut as _, Bytes};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Version, header};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use prost::Message as _;

use crate::headers;
use crate::outcome::RequestEnding;

pub(crate) const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
pub(crate) const HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// Maximum length of a status message before encoding. Clients limit metadata to 8 KiB.
const MESSAGE_MAX: usize = 1_024;
/// The ASCII characters that are percent-encoded in a status message.
const MESSAGE_ESCAPES: &AsciiSet = &CONTROLS.add(b' ').add(b'%');
/// A message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;

const OK: u32 = 0;
const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const DEADLINE_EXCEEDED: u32 = 4;
const NOT_FOUND: u32 = 5;
const PERMISSION_DENIED: u32 = 7;
const RESOURCE_EXHAUSTED: u32 = 8;
const UNIMPLEMENTED: u32 = 12;
const INTERNAL: u32 = 13;
const UNAVAILABLE: u32 = 14;
const DATA_LOSS: u32 = 15;
const UNAUTHENTICATED: u32 = 16;

/// A gRPC call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GrpcCall {
    /// Two revisions get the same calls. Only then can a revision that has lost a method be told
    /// from a client that calls a wrong one.
    pub(crate) compares_revisions: bool,
}

/// Returns whether a request is a gRPC call. gRPC-Web is ordinary HTTP.
pub(crate) fn is_call(request: &Parts) -> bool {
    request.version == Version::HTTP_2
        && headers::text(&request.headers, header::CONTENT_TYPE).is_some_and(|content_type| {
            content_type.split(['+', ';']).next() == Some("application/grpc")
        })
}

impl GrpcCall {
    /// Returns the failure that the status in headers or trailers reports, if any.
    pub(crate) fn failure(self, metadata: &HeaderMap) -> Option<RequestEnding> {
        match status(metadata)? {
            OK => None,
            UNKNOWN | DEADLINE_EXCEEDED | INTERNAL | UNAVAILABLE | DATA_LOSS => {
                Some(RequestEnding::ServerError)
            }
            UNIMPLEMENTED if self.compares_revisions => Some(RequestEnding::ServerError),
            _ => Some(RequestEnding::ClientError),
        }
    }
}

pub(crate) fn is_unavailable(metadata: &HeaderMap) -> bool {
    status(metadata) == Some(UNAVAILABLE)
}

fn status(metadata: &HeaderMap) -> Option<u32> {
    headers::text(metadata, STATUS)?.parse().ok()
}

/// Returns the trailers that tell a gRPC client what `status` tells an HTTP client.
pub(crate) fn error_trailers(status: StatusCode, message: &str) -> HeaderMap {
    let code = match status {
        StatusCode::UNAUTHORIZED => UNAUTHENTICATED,
        StatusCode::NOT_FOUND => UNIMPLEMENTED,
        StatusCode::TOO_MANY_REQUESTS => RESOURCE_EXHAUSTED,
        StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE => UNAVAILABLE,
        StatusCode::REQUEST_TIMEOUT | StatusCode::GATEWAY_TIMEOUT => DEADLINE_EXCEEDED,
        _ => INVALID_ARGUMENT,
    };

    let truncated = &message.as_bytes()[..message.len().min(MESSAGE_MAX)];
    let encoded = percent_encode(truncated, MESSAGE_ESCAPES).to_string();
    let message = HeaderValue::try_from(encoded).expect("printable ASCII");
    HeaderMap::from_iter([(STATUS, code.into()), (MESSAGE, message)])
}

#[derive(prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

const SERVING: i32 = 1;

/// Returns the body of a health check. An empty `service` means the whole server.
pub(crate) fn health_request(service: &str) -> Bytes {
    framed(&HealthCheckRequest { service: service.to_owned() }.encode_to_vec())
}

/// Returns the body and the trailers of a health check that passes.
pub(crate) fn serving_response() -> (Bytes, HeaderMap) {
    let body = framed(&HealthCheckResponse { status: SERVING }.encode_to_vec());
    (body, HeaderMap::from_iter([(STATUS, OK.into())]))
}

fn framed(message: &[u8]) -> Bytes {
    let uncompressed = 0;
    let mut body = vec![uncompressed];
    body.put_u32(message.len() as u32);
    body.extend(message);
    body.into()
}

/// Judges the response to a health check. Unless a service is named, a server that offers the
/// gateway no health check passes, because it has answered in gRPC.
pub(crate) fn check_health(service: &str, metadata: &HeaderMap, body: &[u8]) -> Result<(), String> {
    match status(metadata) {
        Some(OK) => match body.get(PREFIX_BYTES..).map(HealthCheckResponse::decode) {
            Some(Ok(HealthCheckResponse { status: SERVING })) => Ok(()),
            Some(Ok(_)) => Err("the status is not SERVING".into()),
            _ => Err("the response is malformed".into()),
        },
        Some(UNIMPLEMENTED | UNAUTHENTICATED | PERMISSION_DENIED) if service.is_empty() => Ok(()),
        Some(UNIMPLEMENTED) => {
            Err("the server lacks grpc.health.v1; add it, or remove `ready.service`".into())
        }
        Some(NOT_FOUND) => Err(format!("unknown service `{service}`; check `ready.service`")),
        Some(code) => Err(format!("failed with status {code}")),
        None => Err("the response is not gRPC; check `protocol`".into()),
    }
}
