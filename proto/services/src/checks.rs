//! Constructors for `HostCheck`, the result of one host diagnostic.

use crate::v1::HostCheck;

impl HostCheck {
    /// Creates a passed check.
    pub fn ok(name: &str, finding: impl Into<String>) -> Self {
        Self::new("ok", name, finding.into(), String::new())
    }

    /// Creates a warning: the feature works, but is degraded.
    pub fn warn(name: &str, finding: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new("warn", name, finding.into(), remedy.into())
    }

    /// Creates a failed check.
    pub fn fail(name: &str, finding: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new("fail", name, finding.into(), remedy.into())
    }

    fn new(state: &str, name: &str, finding: String, remedy: String) -> Self {
        Self { name: name.to_owned(), state: state.to_owned(), found: finding, remedy }
    }
}
