//! The reason why an operation for a worker failed.

use runyard_support::error_chain;
use runyard_transport::task::BlockingError;
use runyard_types::{Cause, Outcome};

/// The failure of an operation for a worker: its cause category and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WorkerFailure {
    pub(crate) cause: Cause,
    pub(crate) reason: String,
}

impl WorkerFailure {
    /// Creates a failure caused by the user's code or files.
    pub(crate) fn user_failure(reason: impl Into<String>) -> Self {
        Self { cause: Cause::Failure, reason: reason.into() }
    }

    /// Creates a failure caused by the machine or by Runyard.
    pub(crate) fn system_error(reason: impl Into<String>) -> Self {
        Self { cause: Cause::Error, reason: reason.into() }
    }

    /// Like [`Self::system_error`], with the error's whole chain of causes as the message.
    pub(crate) fn system_error_from(error: &dyn std::error::Error) -> Self {
        Self::system_error(error_chain(error))
    }

    /// Returns the result of a blocking task that can fail. A panic becomes a failure too.
    pub(crate) fn flatten<T>(joined: Result<Result<T, Self>, BlockingError>) -> Result<T, Self> {
        joined?
    }

    pub(crate) fn outcome(self) -> Outcome {
        Outcome::Ended { cause: self.cause, reason: self.reason }
    }
}

impl From<BlockingError> for WorkerFailure {
    fn from(error: BlockingError) -> Self {
        Self::system_error(format!("internal agent error: {error}"))
    }
}
