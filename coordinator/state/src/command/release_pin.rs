//! The commands that pin and unpin releases, and roll an alias back.

use runyard_pipeline_model::ModelRef;
use runyard_types::ProjectName;
use serde::{Deserialize, Serialize};

use crate::entity::PinTarget;

/// Sets a person's pin, or removes all pins of a target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPin {
    pub project: ProjectName,
    pub target: PinTarget,
    pub is_pinned: bool,
    pub principal: String,
    pub reason: String,
}

/// Returns an alias to an earlier release, and pins it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollBackAlias {
    pub project: ProjectName,
    pub alias: ModelRef,
    /// The version to return to, or `None` for the last release with other weights.
    pub to: Option<u64>,
    pub principal: String,
    pub reason: String,
}
