//! Numbered facts about what changed. They feed watchers, the status page and the read model.

mod kind;

use runyard_types::{ProjectName, TimestampMs};
use serde::{Deserialize, Serialize};

pub use kind::EventKind;

/// The place of an event: its log index and its number among that entry's events.
pub type EventNumber = (u64, u32);

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    pub number: EventNumber,
    pub at: TimestampMs,
    /// `None` for what concerns the group and its nodes.
    pub project: Option<ProjectName>,
    pub kind: EventKind,
}

impl Event {
    /// The project in whose archive it is kept: those of the group are with those of `default`.
    pub fn home(&self) -> ProjectName {
        self.project.clone().unwrap_or_else(ProjectName::default_project)
    }
}
