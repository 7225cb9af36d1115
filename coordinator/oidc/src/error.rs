//! The errors of requests to a provider.

use std::error::Error;

/// A failure with its cause and remedy. It contains no secret, code or token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OidcError {
    /// The provider cannot be reached, or does not match the settings.
    #[error("{0}")]
    Provider(String),
    /// The provider refused the code, or its answer does not prove who the user is.
    #[error("{0}")]
    Rejected(String),
}

/// Joins an error's message with those of its causes.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
