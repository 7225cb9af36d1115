//! The parse error that placement constraints and prices share.

/// An invalid version, architecture, taint, label or price.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{input}` is not a valid {kind}: expected {expected}")]
pub struct ConstraintError {
    kind: &'static str,
    expected: &'static str,
    /// The rejected text, escaped and truncated.
    input: String,
}

impl ConstraintError {
    pub(crate) fn new(kind: &'static str, expected: &'static str, text: &str) -> Self {
        let max_chars = 80;
        Self { kind, expected, input: crate::escape_invisible(text, max_chars) }
    }
}
