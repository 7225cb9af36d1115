//! The record of a model that was rolled back, which keeps it from being deployed again unnoticed.

use runyard_types::{DeploymentName, DurationMs, TimestampMs, format_utc_minute};
use serde::{Deserialize, Serialize};

/// Identifies a revision within a project by its deployment and number.
pub type RevisionRef = (DeploymentName, u32);

/// One rollback of a model. It is forgotten when a user gives a reason to use the model again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelRollback {
    pub deployment: DeploymentName,
    /// The revision that had the model. Its spec is the server with which the model failed.
    pub revision: u32,
    pub at: TimestampMs,
    /// Who rolled the model back and why, such as `by ann: it is slow`.
    pub cause: String,
    /// Whether the model has served in this deployment since, which it can only with a changed
    /// server. The rollback then has no effect, unless the model is rolled back again.
    pub has_served_since: bool,
}

impl ModelRollback {
    pub(crate) fn new(
        deployment: DeploymentName,
        revision: u32,
        at: TimestampMs,
        cause: String,
    ) -> Self {
        Self { deployment, revision, at, cause, has_served_since: false }
    }

    /// Returns the revision that was rolled back.
    pub fn revision_ref(&self) -> RevisionRef {
        (self.deployment.clone(), self.revision)
    }

    pub(crate) fn format_time(&self) -> String {
        format_utc_minute(self.at)
    }
}

/// The last rollback of a deployment or an alias, after which another user's must name its target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecentRollback {
    /// The user, or the watch that rolled back automatically.
    pub(crate) by: String,
    /// Who rolled back what, when and why.
    pub(crate) description: String,
    /// When it ceases to be recent, on the elapsed clock.
    pub(crate) until: DurationMs,
    /// The revision that the deployment left, or the version to which the alias returned.
    pub(crate) number: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_time_is_formatted_in_utc() {
        for (seconds, expected) in [
            (0, "1970-01-01 00:00Z"),
            (1_709_251_199, "2024-02-29 23:59Z"),
            (1_709_251_200, "2024-03-01 00:00Z"),
            (1_767_225_599, "2025-12-31 23:59Z"),
        ] {
            let rollback = ModelRollback {
                deployment: "digits".parse().expect("a name"),
                revision: 1,
                at: TimestampMs(seconds * 1_000),
                cause: String::new(),
                has_served_since: false,
            };
            assert_eq!(rollback.format_time(), expected);
        }
    }
}
