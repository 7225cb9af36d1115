//! A project's metadata in memory.

mod changes;
mod lookup;
mod persistence;
mod records;
mod table;

use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use runyard_types::{ByteSize, Digest, RunName};

use self::records::NamedDocument;
use self::table::RecordTable;
use crate::entity::{Experiment, LoggedModel, TrackedRun};
use crate::error::TrackingError;

/// A project's experiments, runs, logged models and documents at one moment. Cloning is O(1).
#[derive(Clone, Default)]
pub struct TrackingSnapshot {
    /// The tree with the points and artifacts; `None` before the first write.
    root: Option<Digest>,
    memory_bytes_max: u64,
    last_experiment_id: u64,
    experiments: RecordTable<Experiment>,
    runs: RecordTable<TrackedRun>,
    models: RecordTable<LoggedModel>,
    /// JSON for details that have no place in the replicated state.
    documents: RecordTable<NamedDocument>,
    experiments_by_name: RedBlackTreeMapSync<String, Arc<Experiment>>,
    /// Pairs of a pipeline run and the ID of one of its MLflow runs.
    runs_by_pipeline_run: RedBlackTreeSetSync<(RunName, String)>,
    /// Pairs of a parent run's ID and a child run's ID.
    runs_by_parent: RedBlackTreeSetSync<(String, String)>,
    /// The IDs of the runs that a stage's attempt has started or resumed, and not ended.
    runs_in_attempts: RedBlackTreeSetSync<String>,
}

impl std::fmt::Debug for TrackingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TrackingSnapshot").field("root", &self.root).finish_non_exhaustive()
    }
}

impl TrackingSnapshot {
    /// Checks that the metadata may grow. Without a limit, a loop that creates runs could exhaust
    /// the memory of every leader that loads them.
    pub(crate) fn check_memory_limit(&self) -> Result<(), TrackingError> {
        let table_bytes =
            [self.experiments.bytes, self.runs.bytes, self.models.bytes, self.documents.bytes];
        if (table_bytes.iter().sum::<usize>() as u64) < self.memory_bytes_max {
            return Ok(());
        }
        Err(TrackingError::Refused(format!(
            "the project's MLflow runs have reached their limit of {} in the coordinator's memory; \
             delete some and run `runyard storage gc --grace 0s`, or give the coordinators more memory",
            ByteSize(self.memory_bytes_max)
        )))
    }
}
