//! Runs, replicas and events in the form in which they move from the replicated state to the archive.

use std::sync::Arc;

use runyard_state::Event;
use runyard_state::entity::{Run, Task};
use runyard_types::{Digest, RunName};
use serde::{Deserialize, Serialize};

/// A record in the archive log.
#[derive(Debug, Serialize, Deserialize)]
pub enum ArchiveRecord {
    /// A run. Its tasks follow as separate records.
    Run(Arc<Run>),
    Task(Arc<Task>),
    Event(Arc<Event>),
    /// A replica with the attempts that were archived in this record. It references any that were
    /// archived earlier.
    Replica(Arc<Task>),
}

impl ArchiveRecord {
    /// Returns the run that the record belongs to, if any.
    pub fn run(&self) -> Option<&RunName> {
        match self {
            Self::Run(run) => Some(&run.name),
            Self::Task(task) | Self::Replica(task) => task.key.run(),
            Self::Event(event) => event.kind.run(),
        }
    }
}

/// The result of durably appending records to the archive.
#[derive(Debug)]
pub struct ArchiveWriteResult {
    /// Digest of the new manifest, which includes the records.
    pub manifest: Digest,
    /// The new end offset of the archive log.
    pub end: u64,
    /// The offsets of the replica records, in order.
    pub replica_offsets: Vec<u64>,
}
