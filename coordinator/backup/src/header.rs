//! What a backup says of itself.

use serde::{Deserialize, Serialize};

/// What is in a backup, for everybody who can read the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    pub group: String,
    /// Raised by each restore and recovery.
    pub generation: u64,
    /// The coordinator that wrote it.
    pub peer: String,
    /// All up to this entry of the log is in it.
    pub index: u64,
    /// When it was written, by that coordinator's clock.
    pub saved_ms: u64,
    /// What it holds was true so long before at most; 0 if it had all that was acknowledged.
    pub age_ms: u64,
    pub state_version: u32,
    /// The version of the program.
    pub version: String,
    pub runs: u64,
    pub tasks: u64,
    pub nodes: u64,
    pub models: u64,
    pub deployments: u64,
    pub store: StoreSummary,
    /// Names the sealing key that opens it.
    pub key: String,
}

/// The blobs that the state needs and that are not in the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSummary {
    /// Where that coordinator had them.
    pub dir: String,
    /// They are in a folder that the group shares.
    pub shared: bool,
    /// How often the state names something there; `verify --blobs` looks for each.
    pub references: u64,
}

/// The first part of the file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BackupHeader {
    pub(crate) summary: BackupSummary,
    pub(crate) ca_pem: String,
    /// The authority's key, sealed; hexadecimal.
    pub(crate) ca_key: String,
}
