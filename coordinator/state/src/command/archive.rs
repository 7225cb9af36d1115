//! What leaves the state.

use runyard_types::{Digest, ProjectName, RunName, TaskKey, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::entity::DeletedRuns;
use crate::event::EventNumber;

/// Lets finished runs and old events of a project leave the state. They are in the blob store, as a part of the
/// project's archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRuns {
    pub project: ProjectName,
    pub runs: Vec<RunName>,
    /// [`State::copy_of`](crate::State::copy_of) the runs when they were copied: what is there is to be what leaves.
    pub copies: Digest,
    /// The project's events up to and including this are there.
    pub events_to: EventNumber,
    /// The part's offsets in the archive's log.
    pub from: u64,
    pub to: u64,
    /// The blob that lists the log's segments, this part's included.
    pub manifest: Digest,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<ArchivedReplica>,
    /// The list of segments behind which the part was written, if it is to be the same still.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<Digest>,
}

/// A replica whose first attempts leave the state; with all of them, the replica itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedReplica {
    pub task: TaskKey,
    /// The last attempt that leaves.
    pub to: u32,
    /// Where the archive's log has them.
    pub offset: u64,
    /// [`State::copy_of_attempts`](crate::State::copy_of_attempts) when they were copied.
    pub copy: Digest,
}

/// Takes a run that is over out of the state, the lists and the archive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRun {
    pub project: ProjectName,
    pub run: RunName,
    /// When it was created: the archive has nothing of it from before.
    pub created_at: TimestampMs,
    pub principal: String,
}

/// Puts the archive of a project in the place of itself, without what was deleted. All else keeps its offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewriteArchive {
    pub project: ProjectName,
    /// The list of segments that was rewritten.
    pub from: Digest,
    pub to: Digest,
    /// What was deleted until then.
    pub deleted: DeletedRuns,
}
