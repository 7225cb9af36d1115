//! Cluster-wide settings and the status of scheduled backups.

use runyard_types::{DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

use super::ReleaseVersion;

/// Cluster-wide settings, which admins can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// Counts changes, so that concurrent updates are detected.
    pub revision: u64,
    pub backups: BackupSchedule,
    /// The minimum agent version. Older agents get no new work. `None` allows any version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_agent: Option<ReleaseVersion>,
    /// Whether the cluster may have exactly two voters, although it then tolerates the loss of
    /// neither. Otherwise the second coordinator waits for a third.
    #[serde(rename = "allows_two", default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_two_voters: bool,
}

/// How often the cluster backs up its state to the blob store, and how many backups it retains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The interval between backups, or `None` to disable them.
    pub every: Option<DurationMs>,
    /// The number of most recent backups to retain. At least 1.
    pub keep: u32,
}

/// This default applies to every state whose settings were never changed, so any change to it must
/// be gated on the state version.
impl Default for BackupSchedule {
    fn default() -> Self {
        Self { every: Some(DurationMs(6 * 3_600_000)), keep: 28 }
    }
}

/// The status of scheduled backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BackupStatus {
    /// The most recent successful backup.
    #[serde(rename = "made")]
    pub last_completed: Option<CompletedBackup>,
    /// Why the following backup has failed so far, if it has.
    #[serde(rename = "trouble")]
    pub failure: Option<String>,
}

/// The last move of the shared blob store, which tells every coordinator where the blobs are.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct BlobMoveStatus {
    /// Increases with each move; 0 if there was none. The store records the number of the move that
    /// filled it, so a store with a lower number is outdated.
    pub number: u64,
    /// The previous location, as the leader named it.
    pub from: String,
    pub to: String,
    /// Why the last step of a later move failed, until a client has been told.
    pub failure: Option<String>,
}

/// A completed scheduled backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedBackup {
    /// When the backup was due. It may have been made much later.
    pub due: TimestampMs,
    /// The time of the state that the backup contains.
    pub saved: TimestampMs,
    /// The file name in the blob store's backup directory.
    pub file: String,
    pub bytes: u64,
}
