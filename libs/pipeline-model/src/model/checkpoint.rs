//! Checkpoint settings, which let a later attempt of a stage resume from saved progress.

use runyard_types::{CHECKPOINT_GRACE, DurationMs};
use serde::{Deserialize, Serialize};

use crate::model::Collect;

/// How a stage saves checkpoints, and how it is asked for a final one before it is stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The directory whose entries are checkpoints, relative to the workspace and without a
    /// trailing `/`.
    pub path: String,
    /// The number of most recent checkpoints to retain.
    pub keep: u32,
    /// The signal sent to the stage's processes before they are stopped.
    pub signal: Notice,
    /// The grace period after the signal, in which the processes can save a checkpoint and exit.
    pub grace: DurationMs,
    /// For a gang, whether a checkpoint consists of a part from every worker or comes from the
    /// first worker only.
    #[serde(default = "collect_all")]
    pub from: Collect,
    /// Patterns for the files that only the worker that wrote them restores, relative to `path`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub own_shards: Vec<String>,
}

impl Checkpoint {
    /// The default checkpoint directory.
    pub const PATH: &str = "checkpoints";
    /// The maximum for `keep`. It bounds what a task occupies in the replicated state and the blob
    /// store.
    pub const KEEP_MAX: u32 = 20;
    /// The maximum for `grace`. Draining the node and preempting the task both wait for the grace
    /// period.
    pub const GRACE_MAX: DurationMs = DurationMs(3_600_000);
}

impl Default for Checkpoint {
    fn default() -> Self {
        Self {
            path: Self::PATH.to_owned(),
            keep: 3,
            signal: Notice::Usr1,
            grace: CHECKPOINT_GRACE,
            from: collect_all(),
            own_shards: Vec::new(),
        }
    }
}

fn collect_all() -> Collect {
    Collect::All
}

/// A Unix signal that gives a stage notice to save a checkpoint and exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    Usr1,
    Usr2,
    Hup,
    Int,
    Term,
}

impl Notice {
    /// Returns the signal's name without the `SIG` prefix.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Usr1 => "USR1",
            Self::Usr2 => "USR2",
            Self::Hup => "HUP",
            Self::Int => "INT",
            Self::Term => "TERM",
        }
    }
}
