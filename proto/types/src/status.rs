//! The outcomes and exit statuses of attempts.

use serde::{Deserialize, Serialize};

use crate::states::{AttemptOutcome, Cause};
use crate::{ByteSize, DurationMs, TimestampMs};

/// The outcome of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Succeeded,
    /// The attempt did not succeed. `reason` is one human-readable sentence.
    Ended {
        cause: Cause,
        reason: String,
    },
}

impl Outcome {
    /// Returns the outcome without its reason.
    pub fn kind(&self) -> AttemptOutcome {
        match self {
            Self::Succeeded => AttemptOutcome::Succeeded,
            Self::Ended { cause: Cause::Failure, .. } => AttemptOutcome::Failure,
            Self::Ended { cause: Cause::Error, .. } => AttemptOutcome::Error,
            Self::Ended { cause: Cause::Cancelled, .. } => AttemptOutcome::Cancelled,
        }
    }
}

/// The exit status and resource usage that a worker's shim observed when its stage ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitReport {
    /// The exit code, or `None` if a signal terminated the process.
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// Whether the kernel's OOM killer terminated the process.
    pub oom: bool,
    pub memory_peak: ByteSize,
    /// User plus system CPU time.
    pub cpu: DurationMs,
    pub started_at: TimestampMs,
    pub ended_at: TimestampMs,
    /// Number of bytes of output that the worker wrote.
    pub log_end: u64,
}
