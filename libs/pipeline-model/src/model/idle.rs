//! The policy for stages that hold GPUs but leave them idle.

use runyard_types::DurationMs;
use serde::{Deserialize, Serialize};

/// Defines when a stage's devices count as idle and what action follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idle {
    /// How long one of the stage's devices must stay below the utilization threshold.
    pub after: DurationMs,
    /// The utilization threshold: the fraction of time that a device is busy, in thousandths.
    pub below_permille: u16,
    /// The action once a device counts as idle.
    pub then: WhenIdle,
}

impl Idle {
    /// The minimum for `after`. A stage can spend a shorter time just loading its data.
    pub const AFTER_MIN: DurationMs = DurationMs(30_000);
}

impl Default for Idle {
    /// Returns the policy for a stage without an `idle:` key.
    fn default() -> Self {
        Self { after: DurationMs(3_600_000), below_permille: 50, then: WhenIdle::Warn }
    }
}

/// The action taken when a stage's devices are idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WhenIdle {
    /// Do nothing.
    Allow,
    /// Show a warning wherever the run is displayed.
    Warn,
    /// Stop the stage and count it as a failure.
    Stop,
}
