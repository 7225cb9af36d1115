//! Errors of pinning and fetching, with their cause and remedy.

use std::io;
use std::path::Path;
use std::time::Duration;

use runyard_s3::{S3Error, S3ErrorKind};
use runyard_transport::retry::Backoff;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteErrorKind {
    /// A setting, a name, a manifest or a server's answer is invalid.
    Invalid,
    /// Credentials are missing, wrong or expired.
    Denied,
    NotFound,
    /// The data differs from what was pinned.
    Changed,
    /// A download ended early, also after retries.
    Truncated,
    /// The server is unreachable or overloaded.
    Unavailable,
    /// A local file cannot be read or written.
    Disk,
}

/// A failure to pin, fetch or verify data. It displays as `CAUSE; REMEDY`, and never contains a
/// credential, a URL's query or a control character.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{cause}; {remedy}")]
pub struct RemoteError {
    kind: RemoteErrorKind,
    cause: String,
    remedy: String,
    /// How long a server with a rate limit has asked to wait.
    requested_wait: Option<Duration>,
    is_empty_selection: bool,
}

impl RemoteError {
    pub(crate) fn new(kind: RemoteErrorKind, cause: impl AsRef<str>, remedy: &str) -> Self {
        let cause = cause.as_ref().replace(char::is_control, "\u{fffd}");
        Self {
            kind,
            cause,
            remedy: remedy.to_owned(),
            requested_wait: None,
            is_empty_selection: false,
        }
    }

    pub(crate) fn empty_selection(cause: &str, remedy: &str) -> Self {
        Self { is_empty_selection: true, ..Self::new(RemoteErrorKind::NotFound, cause, remedy) }
    }

    /// Returns whether the source could be listed, but has no selected file.
    pub fn is_empty_selection(&self) -> bool {
        self.is_empty_selection
    }

    pub(crate) fn rate_limited(name: &str, wait: Duration) -> Self {
        let seconds = wait.as_secs();
        let cause = format!("cannot get {name}: the server's rate limit ends in {seconds} s");
        let remedy = "try again later, or use a token with a higher limit";
        Self {
            requested_wait: Some(wait),
            ..Self::new(RemoteErrorKind::Unavailable, cause, remedy)
        }
    }

    pub(crate) fn changed(name: &str, change: &str) -> Self {
        Self::new(
            RemoteErrorKind::Changed,
            format!("{name} has changed since it was pinned: {change}"),
            "restore the data, or start a new run; for a dataset, add a new version first",
        )
    }

    pub(crate) fn invalid_response(name: &str, fault: &str) -> Self {
        Self::new(
            RemoteErrorKind::Invalid,
            format!("the server's answer for {name} is invalid: {fault}"),
            "check the address of the server, and any proxy in between",
        )
    }

    pub(crate) fn truncated(name: &str, received: u64, reason: &str) -> Self {
        Self::new(
            RemoteErrorKind::Truncated,
            format!("the download of {name} was truncated after {received} bytes: {reason}"),
            "check the connection to the server, and try again",
        )
    }

    pub(crate) fn disk(operation: &str, path: &Path, error: &io::Error) -> Self {
        let remedy = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                "the disk is full: free space, or select fewer files with `include`"
            }
            _ => "check the path and its permissions",
        };
        let cause = format!("cannot {operation} {}: {error}", path.display());
        Self::new(RemoteErrorKind::Disk, cause, remedy)
    }

    pub fn kind(&self) -> RemoteErrorKind {
        self.kind
    }

    pub fn cause(&self) -> &str {
        &self.cause
    }

    pub fn remedy(&self) -> &str {
        &self.remedy
    }

    /// Returns whether a later attempt can succeed without any change.
    pub fn is_transient(&self) -> bool {
        matches!(self.kind, RemoteErrorKind::Truncated | RemoteErrorKind::Unavailable)
    }
}

impl From<S3Error> for RemoteError {
    fn from(error: S3Error) -> Self {
        use S3ErrorKind::*;
        let kind = match error.kind() {
            WrongCredentials | ExpiredCredentials | AccessDenied => RemoteErrorKind::Denied,
            MissingBucket | NotFound => RemoteErrorKind::NotFound,
            PreconditionFailed | InvalidRange => RemoteErrorKind::Changed,
            Unreachable | Unavailable => RemoteErrorKind::Unavailable,
            InvalidSettings | InvalidBucketName | WrongRegion | Full | Other => {
                RemoteErrorKind::Invalid
            }
        };
        Self::new(kind, error.cause(), error.remedy())
    }
}

/// Bounds the retries of one request: eight attempts, with 25 s of waiting in all. Waiting
/// for a rate limit has a bound of its own.
#[derive(Debug, Default)]
pub(crate) struct RetryBudget {
    failures: u32,
    rate_limit_wait: Duration,
}

impl RetryBudget {
    /// Three of the Hugging Face Hub's windows.
    pub(crate) const RATE_LIMIT_WAIT_MAX: Duration = Duration::from_secs(15 * 60);
    const RETRIES_MAX: u32 = 7;
    const FIRST_DELAY: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 200 });
    const BACKOFF: Backoff = Backoff::new(Self::FIRST_DELAY, Duration::MAX);

    /// Waits before the next attempt, or returns `error` if it is final.
    pub(crate) async fn back_off_or_fail(&mut self, error: RemoteError) -> Result<(), RemoteError> {
        if let Some(wait) = error.requested_wait {
            self.rate_limit_wait = self.rate_limit_wait.saturating_add(wait);
            if self.rate_limit_wait > Self::RATE_LIMIT_WAIT_MAX {
                return Err(error);
            }
            tokio::time::sleep(wait).await;
            return Ok(());
        }

        if !error.is_transient() || self.failures == Self::RETRIES_MAX {
            return Err(error);
        }
        tokio::time::sleep(Self::BACKOFF.delay_without_jitter(self.failures)).await;
        self.failures += 1;
        Ok(())
    }
}

/// Repeats `attempt` after transient failures.
pub(crate) async fn retrying<T, F>(attempt: impl Fn() -> F) -> Result<T, RemoteError>
where
    F: Future<Output = Result<T, RemoteError>>,
{
    let mut budget = RetryBudget::default();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => budget.back_off_or_fail(error).await?,
        }
    }
}
