//! The errors with which commands are rejected. A rejected command changes nothing and emits no
//! events.

use serde::{Deserialize, Serialize};

/// Why the state rejected a command. `what` is the message for the user, except in `NotFound`,
/// where it is the kind of entity.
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
    pub(crate) fn not_found(kind: &str, name: impl std::fmt::Display) -> Self {
        Self::NotFound { what: kind.into(), name: name.to_string() }
    }

    pub(crate) fn precondition(message: impl Into<String>) -> Self {
        Self::Precondition { what: message.into() }
    }

    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::Conflict { what: message.into() }
    }
}
