//! The command with which an admin overrides a gate's rejection.

use runyard_types::TaskKey;
use serde::{Deserialize, Serialize};

use super::Promotion;
use crate::entity::ReleaseSources;

/// Passes a gate that rejected its candidate, and resumes its run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OverrideGate {
    pub task: TaskKey,
    pub principal: String,
    pub reason: String,
    /// `None` if the gate has no `promote`, or its run may not promote.
    pub promote: Option<Promotion>,
    /// As in [`DecideGate`](super::DecideGate). A rejected release does not keep its sources.
    pub sources: Option<ReleaseSources>,
}
