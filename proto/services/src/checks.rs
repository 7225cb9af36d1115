//! Constructors and states of `HostCheck`, the result of one host diagnostic.

use crate::v1::HostCheck;

const OK: &str = "ok";
const WARN: &str = "warn";
const FAIL: &str = "fail";

impl HostCheck {
    /// Creates a passed check.
    pub fn ok(name: &str, finding: impl Into<String>) -> Self {
        Self::new(OK, name, finding.into(), String::new())
    }

    /// Creates a warning: the feature works, but is degraded.
    pub fn warn(name: &str, finding: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(WARN, name, finding.into(), remedy.into())
    }

    /// Creates a failed check.
    pub fn fail(name: &str, finding: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(FAIL, name, finding.into(), remedy.into())
    }

    /// Returns whether the check passed without a warning.
    pub fn is_ok(&self) -> bool {
        self.state == OK
    }

    /// Returns whether the check failed.
    pub fn is_failure(&self) -> bool {
        self.state == FAIL
    }

    fn new(state: &str, name: &str, finding: String, remedy: String) -> Self {
        Self { name: name.to_owned(), state: state.to_owned(), found: finding, remedy }
    }
}
