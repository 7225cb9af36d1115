//! The error of every request to a forge or a notification endpoint.

use std::time::Duration;

/// A failed request: the operation, the cause and a remedy. It contains no token or webhook URL.
#[derive(Clone, Debug, thiserror::Error)]
#[error("failed to {operation}: {cause}")]
pub struct ForgeError {
    operation: String,
    cause: String,
    remedy: &'static str,
    status: Option<u16>,
    retry_after: Option<Duration>,
    is_permanent: bool,
}

impl ForgeError {
    /// Returns what the user can do about the error.
    pub fn remedy(&self) -> &str {
        self.remedy
    }

    /// Returns how long to wait before the next request, if a rate limit caused the error.
    pub fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// Returns whether this request can never succeed. A bad credential or an outage is not
    /// permanent.
    pub fn is_permanent(&self) -> bool {
        self.is_permanent
    }

    /// Returns whether the forge refused the token as wrong, expired or without access.
    pub fn is_credential_refused(&self) -> bool {
        matches!(self.status, Some(401 | 403 | 404))
    }

    pub(crate) fn new(operation: &str, cause: impl Into<String>, remedy: &'static str) -> Self {
        Self {
            operation: operation.to_owned(),
            cause: cause.into(),
            remedy,
            status: None,
            retry_after: None,
            is_permanent: false,
        }
    }

    pub(crate) fn rate_limited(operation: &str, cause: impl Into<String>, wait: Duration) -> Self {
        let remedy = "wait for the rate limit to reset; if this recurs, poll less often or use a \
                      token that nothing else uses";
        Self { retry_after: Some(wait), ..Self::new(operation, cause, remedy) }
    }

    pub(crate) fn permanent_if(self, is_permanent: bool) -> Self {
        Self { is_permanent, ..self }
    }

    pub(crate) fn with_remedy(self, remedy: &'static str) -> Self {
        Self { remedy, ..self }
    }

    pub(crate) fn with_status(self, status: u16) -> Self {
        Self { status: Some(status), ..self }
    }

    /// Returns whether the server answered with this HTTP status, other than for a rate limit.
    pub(crate) fn has_status(&self, status: u16) -> bool {
        self.status == Some(status)
    }

    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.cause.contains(text)
    }
}
