//! The coordinators that are members of the cluster.

use serde::{Deserialize, Serialize};

use crate::version;

/// A coordinator's membership record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Peer {
    /// The `host:port` for peer traffic. Empty until the coordinator has started for the first
    /// time.
    pub address: String,
    /// The `host:port` addresses for users and agents.
    pub addresses: Vec<String>,
    /// The version of the coordinator's binary.
    pub version: String,
    /// Whether the coordinator was removed permanently. Its ID is retained so that it cannot
    /// rejoin.
    pub removed: bool,
    /// The newest state version that the coordinator's binary supports, or 0 if it did not report
    /// one.
    #[serde(default)]
    pub state_version: u32,
    /// The log index at which the coordinator's state diverged and it was halted, or 0 if it is not
    /// halted.
    #[serde(default)]
    pub halted_at: u64,
    /// The coordinator's replacement, if one was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<PendingReplacement>,
}

/// A request to replace a coordinator, which is removed once its replacement becomes a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReplacement {
    /// The ID of the replacement's join token.
    pub token: String,
    /// The replacement's peer ID, once it has joined.
    #[serde(rename = "by")]
    pub new_peer: Option<u64>,
    /// The user who requested the replacement.
    pub principal: String,
}

impl Peer {
    /// Returns the newest state version that the peer can apply, or 1 if it did not report one.
    pub fn max_state_version(&self) -> u32 {
        self.state_version.max(version::V1)
    }
}
