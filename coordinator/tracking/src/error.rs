//! The crate's error type.

use std::sync::Arc;

use runyard_blobs::StoreError;
use runyard_blobs::tree::TreeError;
use runyard_support::error_chain;
use runyard_transport::task::BlockingError;

/// Why a request failed. Each variant names the MLflow error code that fits it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrackingError {
    /// `RESOURCE_DOES_NOT_EXIST`.
    #[error("{0}")]
    NotFound(String),
    /// `RESOURCE_ALREADY_EXISTS`.
    #[error("{0}")]
    AlreadyExists(String),
    /// `INVALID_PARAMETER_VALUE`: bad input, or input past a limit.
    #[error("{0}")]
    Invalid(String),
    /// A retry does not help until an operator acts: the storage quota is used up, the disk is
    /// full.
    #[error("{0}")]
    Refused(String),
    /// `REQUEST_LIMIT_EXCEEDED`: backpressure. The client should retry.
    #[error("{0}")]
    Busy(String),
    /// `TEMPORARILY_UNAVAILABLE`. The client should retry. A write may have taken effect.
    #[error("{0}")]
    Unavailable(String),
    /// `INTERNAL_ERROR`: stored data is lost or cannot be decoded.
    #[error("{0}")]
    Internal(String),
}

impl TrackingError {
    pub(crate) fn damaged(cause: impl std::fmt::Display) -> Self {
        Self::Internal(format!(
            "cannot read the tracking data: {cause}; run `runyard storage check`"
        ))
    }

    fn from_store_error(error: &StoreError) -> Self {
        let cause = error_chain(error);
        if error.is_full() {
            Self::Refused(format!("cannot store tracking data: {cause}; free some space"))
        } else if error.is_transient() {
            Self::Unavailable(format!("cannot reach the tracking data now: {cause}"))
        } else {
            Self::damaged(cause)
        }
    }
}

impl From<StoreError> for TrackingError {
    fn from(error: StoreError) -> Self {
        Self::from_store_error(&error)
    }
}

impl From<Arc<StoreError>> for TrackingError {
    fn from(error: Arc<StoreError>) -> Self {
        Self::from_store_error(&error)
    }
}

impl From<TreeError> for TrackingError {
    fn from(error: TreeError) -> Self {
        Self::damaged(error_chain(&error))
    }
}

impl From<tokio::task::JoinError> for TrackingError {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::Internal(format!("failed to access the tracking data: {error}"))
    }
}

impl From<BlockingError> for TrackingError {
    fn from(error: BlockingError) -> Self {
        error.0.into()
    }
}

/// Shortens and escapes a user's text for a message.
pub(crate) fn escape_for_message(text: &str) -> String {
    runyard_types::escape_invisible(text, 250)
}
