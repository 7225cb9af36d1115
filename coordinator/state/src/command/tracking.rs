//! The command that commits what MLflow clients have logged.

use runyard_types::{Digest, ProjectName};
use serde::{Deserialize, Serialize};

/// Replaces the root of a project's tracking data with `to`, if it still is `from`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTrackingRoot {
    pub project: ProjectName,
    pub from: Option<Digest>,
    pub to: Digest,
}
