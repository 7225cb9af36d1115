//! The outbox: commit statuses, pull request comments and notifications that have not been
//! delivered yet.
//!
//! An item names a run instead of holding its text. The leader renders it when it delivers it, so
//! the forge always gets the newest value.

use runyard_pipeline_model::{Notify, NotifyOn};
use runyard_types::{ProjectName, RunName, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{CommitCheck, RepositoryRef};
use crate::event::{Event, EventNumber};

/// Identifies what an item overwrites. The outbox holds one item per key. `context` is the name of
/// a commit status, and `target` tells apart the webhooks that get one event.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OutboxKey {
    Status { repository: RepositoryRef, commit: String, context: String },
    Comment { repository: RepositoryRef, pull_request: u64 },
    Notification { project: ProjectName, event: EventNumber, target: u32 },
    Reply { repository: RepositoryRef, pull_request: u64, comment: u64 },
}

impl OutboxKey {
    /// Returns the repository whose forge gets the item. `None` for a notification.
    pub fn repository(&self) -> Option<&RepositoryRef> {
        match self {
            Self::Status { repository, .. }
            | Self::Comment { repository, .. }
            | Self::Reply { repository, .. } => Some(repository),
            Self::Notification { .. } => None,
        }
    }
}

/// A message that waits for delivery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboxItem {
    /// Unique and increasing across the outbox. A delivery removes the item only if it still has
    /// this revision.
    pub revision: u64,
    /// When this revision was queued.
    pub at: TimestampMs,
    pub message: OutboxMessage,
}

/// The content of an [`OutboxItem`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OutboxMessage {
    Status(CommitCheck),
    /// One check per pipeline file. Empty if nothing is reported for the head commit any more.
    Comment(Vec<CommitCheck>),
    Notification {
        target: Notify,
        /// The condition under `notify:` that the event meets.
        on: NotifyOn,
        event: Box<Event>,
        run: Option<RunName>,
    },
    /// The plain text that answers a `/runyard run` comment.
    Reply(String),
}
