//! Commands of the blob store's garbage collection.

use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

/// Packs of a project, by their physical names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackList {
    pub project: ProjectName,
    pub packs: Vec<String>,
}
