//! Commands for cluster membership and cluster-wide settings.

use runyard_types::Digest;
use serde::{Deserialize, Serialize};

use crate::compact_types::is_default;
use crate::entity::{BackupSchedule, CaBundle, CompletedBackup, ReleaseVersion};

/// Adds a coordinator to the cluster and consumes its join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinPeer {
    pub peer: u64,
    /// The ID of the join token.
    pub token: String,
    pub secret_hash: Digest,
}

/// Announces a coordinator's addresses and version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPeer {
    pub peer: u64,
    /// The `host:port` for other coordinators.
    pub address: String,
    /// The `host:port` addresses for users and agents.
    pub addresses: Vec<String>,
    /// The version of the coordinator's binary.
    pub version: String,
    /// The newest state version that the coordinator's binary supports, or 0 if it does not report
    /// one.
    #[serde(default)]
    pub state_version: u32,
}

/// Removes a coordinator from the cluster permanently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovePeer {
    pub peer: u64,
    pub principal: String,
}

/// Starts replacing a coordinator. It remains a member until its replacement becomes a voter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacePeer {
    pub peer: u64,
    /// The ID of the replacement's join token.
    pub token: String,
    pub principal: String,
}

/// Halts a coordinator whose state has diverged. It stops before this entry, and the others
/// continue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltPeer {
    pub peer: u64,
    /// The log index at which the divergence was detected. It may have begun earlier.
    pub index: u64,
}

/// Raises the state version, which enables that version's `apply` behaviour. Downgrading to an
/// older binary is no longer possible afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVersion {
    pub version: u32,
    pub principal: String,
}

/// Changes the cluster-wide settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetSettings {
    pub backups: BackupSchedule,
    /// The minimum agent version. Older agents get no new work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_agent: Option<ReleaseVersion>,
    #[serde(rename = "allows_two", default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_two_voters: bool,
    /// The command is rejected if the settings are at a different revision.
    pub expected_revision: u64,
    pub principal: String,
}

/// Changes the set of trusted CAs. Rejected if the bundle's revision shows a concurrent change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCaBundle {
    pub authorities: CaBundle,
    /// The number of the encryption key that protects the CAs' private keys. The command is
    /// rejected if the key has been rotated since.
    #[serde(rename = "key", default, skip_serializing_if = "is_default")]
    pub encryption_key_number: u64,
    pub principal: String,
}

/// Records a step of moving the shared blob store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordBlobMove {
    /// Makes `to` the cluster's store. The leader has stopped writing to `from` and copied it all.
    /// `number` increases with each move.
    Switch { number: u64, from: String, to: String },
    /// Sets or clears the reason why a move failed.
    SetFailure(Option<String>),
}

/// Records the result of a scheduled backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordBackup {
    Made(CompletedBackup),
    /// The backup failed and will be retried.
    Failed {
        reason: String,
    },
}
