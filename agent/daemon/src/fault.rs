//! The reason why an operation for a worker failed, and helpers that produce one.

use runyard_types::{Cause, Outcome};

/// The failure of an operation for a worker: its cause category and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WorkerFailure {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

impl WorkerFailure {
    /// Creates a failure caused by the user's code or files.
    pub(crate) fn failure(reason: impl Into<String>) -> Self {
        Self { cause: Cause::Failure, reason: reason.into() }
    }
    /// Creates a failure caused by the machine or by Runyard.
    pub(crate) fn error(reason: impl Into<String>) -> Self {
        Self { cause: Cause::Error, reason: reason.into() }
    }
    /// Like [`Self::error`], with the error's whole chain of causes as the message.
    pub(crate) fn with_cause_chain(error: &dyn std::error::Error) -> Self {
        Self::error(chain(error))
    }
    pub(crate) fn outcome(self) -> Outcome {
        Outcome::Ended { cause: self.cause, reason: self.reason }
    }
}

/// Formats an error and its causes on one line.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let said = error.to_string();
        if !text.ends_with(&said) {
            text = format!("{text}: {said}");
        }
        cause = error.source();
    }
    text
}

/// Runs `work` on the blocking pool. A panic becomes a `WorkerFailure`.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, WorkerFailure> + Send + 'static,
) -> Result<T, WorkerFailure> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) => Err(WorkerFailure::error(format!("internal agent error: {error}"))),
    }
}
