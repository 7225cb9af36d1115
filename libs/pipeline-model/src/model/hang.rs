//! The policy for stages that stop making progress.

use runyard_types::DurationMs;
use serde::{Deserialize, Serialize};

/// Defines when a stage counts as hung and what action follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hang {
    /// How long no worker may produce output, metrics, a checkpoint or a heartbeat.
    pub after: DurationMs,
    /// The action once the stage counts as hung.
    pub then: WhenHung,
}

impl Hang {
    /// The minimum for `after`.
    pub const AFTER_MIN: DurationMs = DurationMs(5_000);
}

impl Default for Hang {
    /// Returns the policy for a gang without `hang-after`. It is shorter than PyTorch's ten-minute
    /// timeout for NCCL, after which no stack is left to collect.
    fn default() -> Self {
        Self { after: DurationMs(8 * 60_000), then: WhenHung::Warn }
    }
}

/// The action taken when a stage hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WhenHung {
    /// Do nothing.
    Allow,
    /// Diagnose the hang and show a warning.
    Warn,
    /// Diagnose the hang, stop the attempt and resume from the last checkpoint.
    Retry,
}
