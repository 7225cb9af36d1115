//! Runs, replicas and events in the form in which they move from the replicated state to the archive.

use std::sync::Arc;

use runyard_state::Event;
use runyard_state::entity::{Run, Task};
use runyard_types::{Digest, RunName};
use serde::{Deserialize, Serialize};

/// One record.
#[derive(Debug, Serialize, Deserialize)]
pub enum ArchiveRecord {
    /// Its tasks follow, each by itself.
    Run(Arc<Run>),
    Task(Arc<Task>),
    Event(Arc<Event>),
    /// A replica with the attempts that left with it, or before it: it names those that left earlier.
    Replica(Arc<Task>),
}

impl ArchiveRecord {
    /// The run that it belongs to, if it does to one.
    pub fn run(&self) -> Option<&RunName> {
        match self {
            Self::Run(run) => Some(&run.name),
            Self::Task(task) | Self::Replica(task) => task.key.run(),
            Self::Event(event) => event.kind.run(),
        }
    }
}

/// Parts that are durable.
#[derive(Debug)]
pub struct ArchiveWriteResult {
    /// The list of segments that names them now.
    pub manifest: Digest,
    /// The log's end.
    pub end: u64,
    /// Where its replicas are, in order.
    pub replicas: Vec<u64>,
}
