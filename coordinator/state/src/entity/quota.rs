//! Per-project quotas.

use runyard_types::ByteSize;
use serde::{Deserialize, Serialize};

/// The largest fair-share weight of a project.
pub const PROJECT_WEIGHT_MAX: u32 = 10_000;

/// A project's limits, which apply in addition to the cluster-wide limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Quota {
    /// Maximum number of unfinished runs. If `None`, only the default per-project limit applies.
    pub runs: Option<u32>,
    /// Maximum number of waiting, queued or running tasks. If `None`, only the cluster-wide limit
    /// applies.
    pub tasks: Option<u32>,
    /// The blob store usage at which new uploads are rejected. If `None`, only free space limits
    /// the project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<ByteSize>,
    /// Maximum number of GPUs held at once. Tasks that would exceed it wait. `None` means no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// The project's fair-share weight relative to other projects. `None` means 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}
