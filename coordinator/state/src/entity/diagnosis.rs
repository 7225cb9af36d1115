//! What is known about an attempt that hung, and about the rank that failed first.

use std::collections::BTreeSet;

use runyard_types::{NodeName, TimestampMs};
use serde::{Deserialize, Serialize};

/// The latest hang of an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HangRecord {
    pub detected_at: TimestampMs,
    pub status: HangStatus,
    pub diagnosis: HangDiagnosis,
}

/// What became of a hang.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HangStatus {
    /// The attempt was left running, and has made no progress since.
    Warned,
    /// The attempt made progress again.
    Resumed,
    /// The attempt was asked to stop because of the hang.
    Stopped,
}

/// Where the ranks of a hung attempt were, and what follows from that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HangDiagnosis {
    /// One line for users.
    pub summary: String,
    /// The smallest group comes first.
    pub stacks: Vec<StackGroup>,
    /// Why stacks are missing. Usually empty.
    pub note: String,
    /// The nodes that a retry should not use.
    #[serde(rename = "avoid")]
    pub nodes_to_avoid: BTreeSet<NodeName>,
}

/// Ranks that have the same stack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StackGroup {
    /// For example `ranks 0-7 on gpu-01`.
    pub ranks: String,
    /// The innermost frame comes first.
    pub frames: Vec<String>,
}

/// The error in the log of the worker whose exit determined the attempt's outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankError {
    /// The global rank of the process, if the log names it.
    pub rank: Option<u32>,
    pub lines: Vec<String>,
}
