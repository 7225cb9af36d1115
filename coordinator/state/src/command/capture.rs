//! Commands that receive captured traffic and turn it into dataset versions.

use runyard_types::{DatasetName, DeploymentName, Digest, ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::VersionContent;
use crate::entity::{
    CaptureSkips, CapturedRows, Fingerprint, LabelDelivery, PendingSegment, WaitingLabels,
};

/// Makes a stored segment pending. Does nothing if the spool's cursor has already passed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddCaptureSegment {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    /// The dataset for which the gateway recorded the segment.
    pub dataset: DatasetName,
    pub spool: String,
    pub sequence: u64,
    /// `None` if the segment has no records and only reports `skipped`.
    pub blob: Option<Digest>,
    pub bytes: u64,
    pub records: u64,
    /// The time of the newest record.
    pub newest: TimestampMs,
    /// What the gateway has skipped since its previous segment.
    pub skipped: CaptureSkips,
    /// The names in `drop` that have occurred since then.
    pub matched_drop: Vec<String>,
}

/// Makes all stored segments of a table of predictions pending. Does nothing if it was added before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPredictions {
    pub project: ProjectName,
    pub deployment: DeploymentName,
    pub dataset: DatasetName,
    /// Identifies the table's content.
    pub table: Fingerprint,
    /// The state sets their `received_at`.
    pub segments: Vec<PendingSegment>,
    /// The rows that the proposer left out for their age.
    pub expired_rows: u64,
    /// The names in `drop` that occur in the table.
    pub matched_drop: Vec<String>,
}

/// Consumes pending segments and adds the version that was made from them, in one step. Replies with
/// the number of the latest version, or 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitCapture {
    pub project: ProjectName,
    pub dataset: DatasetName,
    /// `Capture::commits` as the proposer saw it. The command is refused if that has changed.
    pub commits: u64,
    /// The latest version as the proposer saw it, or 0. The command is refused if that has changed.
    pub base: u64,
    /// The `drop` fields that the proposer removed. The command is refused if the settings have more.
    pub dropped_fields: Vec<String>,
    /// The blobs of the consumed segments, which must be the first pending ones.
    pub consumed: Vec<Digest>,
    /// `None` if no file has changed.
    pub version: Option<NewCapturedVersion>,
    /// The new value of `Capture::waiting_labels`.
    pub waiting_labels: Option<WaitingLabels>,
    /// The new value of `Capture::label_delivery`, if it changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label_delivery: Option<LabelDelivery>,
    /// What the proposer had to leave out.
    pub skipped: CaptureSkips,
}

/// The next version of a captured dataset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCapturedVersion {
    pub content: VersionContent,
    pub current: CapturedRows,
    pub new_rows: u64,
    /// The labels that were set or corrected.
    pub new_labels: u64,
    /// The user who added labels. `None` for a version that the leader makes by itself.
    pub principal: Option<String>,
}
