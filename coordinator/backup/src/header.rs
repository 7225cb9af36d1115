//! The header of a backup file, which describes its contents.

use serde::{Deserialize, Serialize};

/// A description of a backup's contents. Not encrypted: read access to the file is enough to see
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// The cluster's ID.
    #[serde(rename = "group")]
    pub cluster_id: String,
    /// The cluster's generation, which increases with each restore and recovery.
    pub generation: u64,
    /// ID of the coordinator that wrote the backup.
    pub peer: String,
    /// Index of the last Raft log entry that the backup includes.
    #[serde(rename = "index")]
    pub log_index: u64,
    /// When the backup was written, by the writing coordinator's clock.
    pub saved_ms: u64,
    /// Upper bound on how stale the state was when it was written; 0 if it included every
    /// acknowledged change.
    #[serde(rename = "age_ms")]
    pub staleness_ms: u64,
    pub state_version: u32,
    /// Version of the binary that wrote the backup.
    pub version: String,
    pub runs: u64,
    pub tasks: u64,
    pub nodes: u64,
    pub models: u64,
    pub deployments: u64,
    pub store: StoreSummary,
    /// ID of the encryption key (the sealing key) that decrypts the backup.
    #[serde(rename = "key")]
    pub sealing_key_id: String,
}

/// Describes the blob store that the state refers to. Blobs are not part of the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreSummary {
    /// The blob directory or `s3://` URL that the coordinator used when it wrote the backup.
    pub dir: String,
    /// Whether the blob directory is shared by the cluster's coordinators.
    pub shared: bool,
    /// Number of blob references in the state. `verify --blobs` checks each of them.
    #[serde(rename = "references")]
    pub blob_references: u64,
}

/// The first part of the file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BackupHeader {
    pub(crate) summary: BackupSummary,
    pub(crate) ca_pem: String,
    /// The CA's private key, encrypted and hex-encoded.
    pub(crate) ca_key: String,
}
