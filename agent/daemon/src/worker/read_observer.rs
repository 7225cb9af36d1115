//! The watches on a worker's files, and what they have found.

mod hub_watch;
mod snapshot_watch;

use std::sync::{Mutex, OnceLock};

use runyard_types::TaskReads;

pub(super) use self::hub_watch::HubWatch;
pub(super) use self::snapshot_watch::{SnapshotWatch, source_of};

/// The observation of one worker, or of its server.
#[derive(Debug, Default)]
pub(super) struct ReadObserver {
    /// Absent for an adopted worker.
    pub(super) snapshot: Mutex<Option<SnapshotWatch>>,
    /// Only an ad hoc run has it.
    pub(super) hub: Mutex<Option<HubWatch>>,
    /// Set once the worker has ended.
    pub(super) result: OnceLock<TaskReads>,
}
