//! Coordinators of the group.

use serde::{Deserialize, Serialize};

use crate::version;

/// A coordinator, as the others reach it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` for the other peers; empty until it first started.
    pub address: String,
    /// `host:port`s for users and agents.
    pub addresses: Vec<String>,
    /// Its program's.
    pub version: String,
    /// It left for ever: its id is remembered, so that it can't come back.
    pub removed: bool,
    /// The newest state version that its program knows; 0 from one that did not say.
    #[serde(default)]
    pub state_version: u32,
    /// The entry at which its state was not that of the others, which is why it has stopped; 0 if all is well.
    #[serde(default)]
    pub halted_at: u64,
    /// Who takes its place, if it is not to stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacement: Option<PendingReplacement>,
}

/// That another coordinator takes the place of one, which leaves when the other one votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingReplacement {
    /// The join token for the other one.
    pub token: String,
    /// That one, once it has come.
    pub by: Option<u64>,
    /// Who wanted it.
    pub principal: String,
}

impl Peer {
    /// The newest state version that it can apply, as far as it told.
    pub fn known_version(&self) -> u32 {
        self.state_version.max(version::V1)
    }
}
