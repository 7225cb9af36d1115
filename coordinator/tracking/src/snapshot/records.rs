//! The kinds of records, and estimates of the memory that they take.

use serde::{Deserialize, Serialize};

use super::table::StoredRecord;
use crate::entity::{Experiment, LoggedModel, TrackedRun};
use crate::limits::{ENTRY_OVERHEAD_BYTES, map_bytes, run_bytes};

/// A record's own fields, and its entries in the indexes.
const RECORD_BYTES: usize = 1_500;
/// A metric's name and last value.
pub(super) const METRIC_BYTES: usize = ENTRY_OVERHEAD_BYTES + 50;

/// JSON for details that have no place in the replicated state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NamedDocument {
    pub(super) name: String,
    pub(super) json: String,
}

impl StoredRecord for NamedDocument {
    const DIR: &'static str = "documents";

    fn key(&self) -> &str {
        &self.name
    }

    fn memory_bytes(&self) -> usize {
        RECORD_BYTES + self.json.len()
    }
}

impl StoredRecord for Experiment {
    const DIR: &'static str = "experiments";

    fn key(&self) -> &str {
        &self.id
    }

    fn memory_bytes(&self) -> usize {
        RECORD_BYTES + map_bytes(&self.tags)
    }
}

impl StoredRecord for TrackedRun {
    const DIR: &'static str = "runs";

    fn key(&self) -> &str {
        &self.id
    }

    fn memory_bytes(&self) -> usize {
        RECORD_BYTES + run_bytes(self) + self.metrics.len() * METRIC_BYTES
    }
}

impl StoredRecord for LoggedModel {
    const DIR: &'static str = "models";

    fn key(&self) -> &str {
        &self.id
    }

    fn memory_bytes(&self) -> usize {
        let metric_bytes = self.metrics.len() * METRIC_BYTES;
        RECORD_BYTES + map_bytes(&self.params) + map_bytes(&self.tags) + metric_bytes
    }
}
