//! Events: numbered records of state changes, which feed watchers, the web UI and the read
//! model.

mod kind;

use runyard_types::{ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

pub use kind::EventKind;

/// Identifies an event by its log index and its position among that entry's events.
pub type EventNumber = (u64, u32);

/// A record of one change to the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub number: EventNumber,
    pub at: TimestampMs,
    /// The project, or `None` for events about the cluster and its nodes.
    pub project: Option<ProjectName>,
    pub kind: EventKind,
}

impl Event {
    /// Returns the project whose archive stores the event. Cluster-wide events are stored with
    /// `default`.
    pub fn archive_project(&self) -> ProjectName {
        self.project.clone().unwrap_or_else(ProjectName::default_project)
    }
}
