//! The errors with which commands are rejected. A rejected command changes nothing and emits no
//! events.

use serde::{Deserialize, Serialize};

/// Why the state rejected a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum CommandError {
    #[error("{what} `{name}` not found")]
    NotFound { what: String, name: String },
    #[error("{what}")]
    Conflict { what: String },
    #[error("{what}")]
    Precondition { what: String },
    /// An attempt other than the task's current one tried to change the task.
    #[error("attempt {attempt} is stale: its task's current attempt is {current}")]
    Stale { attempt: String, current: String },
    #[error("{what}")]
    Exhausted { what: String },
    #[error("{what}")]
    Invalid { what: String },
    #[error("{what}")]
    Denied { what: String },
}

impl CommandError {
    pub(crate) fn not_found(what: &str, name: impl std::fmt::Display) -> Self {
        Self::NotFound { what: what.into(), name: name.to_string() }
    }
    pub(crate) fn precondition(what: impl Into<String>) -> Self {
        Self::Precondition { what: what.into() }
    }
    pub(crate) fn conflict(what: impl Into<String>) -> Self {
        Self::Conflict { what: what.into() }
    }
}
