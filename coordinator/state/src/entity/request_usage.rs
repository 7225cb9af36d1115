//! The record of the requests that each API key has made to each model.

use rpds::RedBlackTreeMapSync;
use runyard_types::{DeploymentName, NodeName, ProjectName, RequestCounts, TimestampMs};
use serde::{Deserialize, Serialize};

/// A key and a model that it has called.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestAccount {
    pub project: ProjectName,
    /// The key's name. Empty for requests without one.
    pub key: String,
    pub deployment: DeploymentName,
    /// Empty unless the requests named one at `/v1`.
    pub adapter: String,
}

/// Identifies a batch of a gateway's counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchNumber {
    /// A random number of the agent's process.
    pub sender: u64,
    pub sequence: u64,
}

/// Empty before state version 8.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestLedger {
    /// Set once old days have been dropped: the time from which `days` is complete.
    pub complete_since: Option<TimestampMs>,
    /// By the number of days since 1970.
    pub(crate) days: RedBlackTreeMapSync<(u64, RequestAccount), RequestCounts>,
    /// Each node's latest batches, one for each of its last agent processes.
    pub(crate) last_batches: RedBlackTreeMapSync<NodeName, Vec<BatchNumber>>,
}
