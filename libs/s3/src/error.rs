//! Errors of S3 requests, with their cause and remedy.

use std::error::Error;

use object_store::client::HttpError;

use crate::http_clients::describe_http_error;
use crate::xml;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum S3ErrorKind {
    /// A location or a variable is invalid or missing.
    InvalidSettings,
    WrongCredentials,
    /// The credentials have expired, or this machine's clock is wrong.
    ExpiredCredentials,
    AccessDenied,
    MissingBucket,
    InvalidBucketName,
    /// The object does not exist. A response to HEAD has no body, so for it this can also mean a
    /// missing bucket.
    NotFound,
    WrongRegion,
    /// A condition such as `If-Match` or `If-None-Match` does not hold.
    PreconditionFailed,
    InvalidRange,
    /// The server's disk or the bucket's quota is full.
    Full,
    /// No connection, a timeout, or a connection that broke.
    Unreachable,
    /// The server answered with 5xx or asked to slow down.
    Unavailable,
    Other,
}

/// A failed S3 operation. It displays as `CAUSE; REMEDY`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; {remedy}")]
pub struct S3Error {
    kind: S3ErrorKind,
    cause: String,
    remedy: String,
}

impl S3Error {
    /// Control characters in `cause`, which can quote a server or a key, are replaced.
    pub fn new(kind: S3ErrorKind, cause: impl AsRef<str>, remedy: impl Into<String>) -> Self {
        Self { kind, cause: cause.as_ref().replace(char::is_control, " "), remedy: remedy.into() }
    }

    pub(crate) fn invalid_variable(variable: &str, fault: &str, remedy: &str) -> Self {
        Self::new(S3ErrorKind::InvalidSettings, format!("{variable} {fault}"), remedy)
    }

    pub fn kind(&self) -> S3ErrorKind {
        self.kind
    }

    /// Returns what failed, on which object, and why.
    pub fn cause(&self) -> &str {
        &self.cause
    }

    pub fn remedy(&self) -> &str {
        &self.remedy
    }

    /// Returns whether the same request can succeed later without a change of settings.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, S3ErrorKind::Unreachable | S3ErrorKind::Unavailable)
    }

    pub fn is_full(&self) -> bool {
        self.kind == S3ErrorKind::Full
    }

    pub fn is_not_found(&self) -> bool {
        self.kind == S3ErrorKind::NotFound
    }
}

const SERVER_MESSAGE_CHARS_MAX: usize = 1000;

/// Classifies an error response, and returns its status, code and message. The rest of the body is
/// dropped, because AWS repeats the signed request in it.
pub(crate) fn diagnose_response(status: u16, body: &str) -> (S3ErrorKind, String) {
    use S3ErrorKind::*;
    let code = xml::text(body, "Code").unwrap_or_default();
    let message = xml::text(body, "Message").unwrap_or_default();
    let mentions = |phrase: &str| message.to_lowercase().contains(phrase);

    let kind = match (code.as_str(), status) {
        ("ExpiredToken" | "ExpiredTokenException" | "TokenRefreshRequired", _)
        | ("RequestTimeTooSkewed", _) => ExpiredCredentials,
        (_, 400 | 403) if mentions("expired") || mentions("too old") => ExpiredCredentials,
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "InvalidTokenId", _)
        | ("InvalidIdentityToken", _)
        | (_, 401) => WrongCredentials,
        // Garage has one code for all refusals.
        (_, 403) if mentions("invalid signature") || mentions("no such key") => WrongCredentials,
        ("NoSuchBucket", _) => MissingBucket,
        ("InvalidBucketName", _) => InvalidBucketName,
        ("PermanentRedirect" | "AuthorizationHeaderMalformed" | "InvalidRegion", _)
        | ("IllegalLocationConstraintException", _)
        | (_, 301 | 307) => WrongRegion,
        ("XMinioStorageFull" | "XMinioAdminBucketQuotaExceeded" | "QuotaExceeded", _)
        | (_, 507) => Full,
        _ if mentions("quota is reached") || mentions("no space left") => Full,
        (_, 403) => AccessDenied,
        (_, 404) => NotFound,
        (_, 304 | 409 | 412) => PreconditionFailed,
        (_, 416) => InvalidRange,
        (_, 501) => Other,
        ("RequestTimeout" | "SlowDown" | "InternalError", _) | (_, 408 | 429 | 500..) => {
            Unavailable
        }
        _ => Other,
    };

    let mut detail = format!("HTTP {status}");
    for (separator, part) in [(" ", &code), (": ", &message)] {
        if !part.is_empty() {
            detail.push_str(separator);
            detail.extend(part.trim_end_matches('.').chars().take(SERVER_MESSAGE_CHARS_MAX));
        }
    }
    (kind, detail)
}

/// Classifies an error of `object_store`, which exposes a response's status and body only as text.
pub(crate) fn diagnose(error: &object_store::Error) -> (S3ErrorKind, String) {
    let causes = || std::iter::successors(Some(error as &dyn Error), |&cause| cause.source());
    if let Some(http) = causes().find_map(|cause| cause.downcast_ref::<HttpError>()) {
        return (S3ErrorKind::Unreachable, describe_http_error(http));
    }

    let text = error.to_string();
    if let Some((_, response)) = text.split_once("non-2xx status code: ")
        && let Some(status) = response.get(..3).and_then(|digits| digits.parse().ok())
    {
        return diagnose_response(status, response);
    }
    if let Some((_, body)) = text.split_once("Server returned error response: ") {
        return diagnose_response(200, body);
    }
    if text.contains("redirect without LOCATION") {
        return diagnose_response(301, "");
    }

    let kind = match error {
        object_store::Error::NotFound { .. } => S3ErrorKind::NotFound,
        object_store::Error::Precondition { .. } | object_store::Error::AlreadyExists { .. } => {
            S3ErrorKind::PreconditionFailed
        }
        _ => S3ErrorKind::Other,
    };
    (kind, text)
}

/// Returns the summary and the remedy for a kind of error.
pub(crate) fn explain(kind: S3ErrorKind, is_anonymous: bool) -> (&'static str, &'static str) {
    use S3ErrorKind::*;
    match kind {
        AccessDenied | WrongCredentials if is_anonymous => (
            "access without credentials is denied",
            "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ),
        WrongCredentials => (
            "the credentials are wrong",
            "check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN",
        ),
        ExpiredCredentials => (
            "the credentials have expired",
            "renew the credentials and AWS_SESSION_TOKEN, and check this machine's clock",
        ),
        AccessDenied => (
            "access is denied",
            "check the credentials, and that the bucket's policy allows them this operation",
        ),
        MissingBucket => (
            "the bucket does not exist",
            "create the bucket, or check its name and AWS_ENDPOINT_URL",
        ),
        InvalidBucketName => (
            "the bucket's name is not valid",
            "use a name of 3 to 63 lower-case letters, digits, dots and hyphens",
        ),
        NotFound => ("the object does not exist", "check the bucket's name and the key"),
        WrongRegion => ("the bucket is in another region", "set AWS_REGION to the bucket's region"),
        PreconditionFailed => ("the object has changed", "try again"),
        InvalidRange => ("the object is shorter than expected", "check whether it was replaced"),
        Full => ("the store is full", "free space in the store, or raise the bucket's quota"),
        Unreachable => (
            "the store is unreachable",
            "check that it is up and that AWS_ENDPOINT_URL is right; set HTTPS_PROXY for a proxy, \
             or AWS_CA_BUNDLE for a private CA",
        ),
        Unavailable => ("the store is unavailable", "try again later, or check the store's log"),
        InvalidSettings | Other => (
            "the request failed",
            "check that AWS_ENDPOINT_URL names an S3 server, and see the store's log",
        ),
    }
}
