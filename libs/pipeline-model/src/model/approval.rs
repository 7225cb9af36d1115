//! Who must approve a stage or a rollout step.

use serde::{Deserialize, Serialize};

/// The least role in the project that may give an approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApproverRole {
    Submitter,
    Operator,
    Admin,
}

impl ApproverRole {
    /// Returns the name used in pipeline files.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Submitter => "submitter",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}
