//! Commands of the blob store's garbage collection.

use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

/// Pack files of a project, by the names under which the blob store keeps them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackList {
    pub project: ProjectName,
    pub packs: Vec<String>,
}
