//! Commands that archive or delete runs.

use runyard_types::{Digest, ProjectName, RunName, TaskKey, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::entity::DeletedRuns;
use crate::event::EventNumber;

/// Removes a project's finished runs and old events from the state, after they have been written to
/// its archive in the blob store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRuns {
    pub project: ProjectName,
    pub runs: Vec<RunName>,
    /// The value of [`State::archived_runs_digest`](crate::State::archived_runs_digest) when the runs were copied. It ensures
    /// that the archived copy matches what is removed.
    #[serde(rename = "copies")]
    pub copied_digest: Digest,
    /// The project's events up to and including this number are in the archive.
    pub events_to: EventNumber,
    /// The start of the new part in the archive log. `to` is its end.
    pub from: u64,
    pub to: u64,
    /// The manifest that lists the archive's segments, including the new part's.
    pub manifest: Digest,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ArchivedReplica>,
    /// The manifest that the new part was appended to. If set, the command is rejected unless it is
    /// still current.
    #[serde(rename = "behind", default, skip_serializing_if = "Option::is_none")]
    pub base_manifest: Option<Digest>,
}

/// A replica whose oldest attempts are archived. If all of them are, the replica itself is removed
/// from the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedReplica {
    pub task: TaskKey,
    /// The number of the last attempt to archive.
    #[serde(rename = "to")]
    pub last_attempt: u32,
    /// The offset of the attempts in the archive log.
    pub offset: u64,
    /// The value of [`State::archived_attempts_digest`](crate::State::archived_attempts_digest) when the attempts
    /// were copied.
    pub copy: Digest,
}

/// Deletes a finished run from the state, from listings and from the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRun {
    pub project: ProjectName,
    pub run: RunName,
    /// When the run was created. Older parts of the archive contain nothing about it.
    pub created_at: TimestampMs,
    pub principal: String,
}

/// Replaces a project's archive with a copy that omits deleted runs. All other records keep their
/// offsets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewriteArchive {
    pub project: ProjectName,
    /// The manifest of the archive that was rewritten.
    pub from: Digest,
    /// The manifest of the copy that replaces it.
    pub to: Digest,
    /// The deletions that the rewrite covers.
    pub deleted: DeletedRuns,
}
