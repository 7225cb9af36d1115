//! Constructors for `HostCheck`, the result of one host diagnostic.

use crate::v1::HostCheck;

impl HostCheck {
    /// Creates a passed check.
    pub fn ok(name: &str, found: impl Into<String>) -> Self {
        Self::new("ok", name, found.into(), String::new())
    }
    /// Creates a warning: the feature works, but is degraded.
    pub fn warn(name: &str, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new("warn", name, found.into(), remedy.into())
    }
    /// Creates a failed check.
    pub fn fail(name: &str, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new("fail", name, found.into(), remedy.into())
    }

    fn new(state: &str, name: &str, found: String, remedy: String) -> Self {
        Self { name: name.to_owned(), state: state.to_owned(), found, remedy }
    }
}
