//! The group of coordinators, and what holds for all of it.

use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use crate::compact_serde::is_default;
use crate::entity::{BackupSchedule, CaBundle, CompletedBackup, ReleaseVersion};

/// Lets a new coordinator into the group: its join token is used up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPeer {
    pub peer: u64,
    pub token: String,
    pub secret_hash: Digest,
}

/// A coordinator tells where it is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPeer {
    pub peer: u64,
    pub address: String,
    pub addresses: Vec<String>,
    pub version: String,
    /// The newest state version that its program knows; 0 from one that does not say.
    #[serde(default)]
    pub state_version: u32,
}

/// Takes a coordinator out of the group, for ever.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovePeer {
    pub peer: u64,
    pub principal: String,
}

/// Another coordinator is to take the place of one. That one stays until the other one votes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacePeer {
    pub peer: u64,
    /// The join token for the other one.
    pub token: String,
    pub principal: String,
}

/// A coordinator's state is not that of the others: it stops before this entry, and they go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltPeer {
    pub peer: u64,
    /// The entry at which its state was found to differ; it may have done so earlier.
    pub index: u64,
}

/// Lets `apply` do what it does from that version on: the way back to an older program ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVersion {
    pub version: u32,
    pub principal: String,
}

/// Changes what holds for the whole group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSettings {
    pub backups: BackupSchedule,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_agent: Option<ReleaseVersion>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_two: bool,
    /// Refused where the settings are at another one.
    pub expected_revision: u64,
    pub principal: String,
}

/// Changes whose certificates are good. Refused where they were changed since, by their revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCaBundle {
    pub authorities: CaBundle,
    /// The number of the sealing key that sealed them. Refused where the group has another one by now.
    #[serde(default, skip_serializing_if = "is_default")]
    pub key: u64,
    pub principal: String,
}

/// What became of a backup by schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordBackup {
    Made(CompletedBackup),
    /// It is tried again.
    Failed {
        reason: String,
    },
}
