//! A history of client requests to Runyard, with their timing and responses.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::runyard::RunState;

/// A client request. The client may name aliases, keys and requests freely, as long as each name
/// identifies one thing. Runs use the service's names, such as `digits-42`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// Sets an alias, or removes it if `version` is `None`.
    SetAlias {
        alias: String,
        version: Option<u64>,
    },
    /// Sets an alias only if it is at `expected_revision`. An alias that does not exist has
    /// revision 0.
    CompareAndSet {
        alias: String,
        expected_revision: u64,
        version: Option<u64>,
    },
    ReadAlias {
        alias: String,
    },
    /// Submits a run. `request` identifies the content; reusing a key with a different request is a
    /// conflict.
    Submit {
        key: String,
        request: String,
    },
    Cancel {
        run: String,
    },
    ReadRun {
        run: String,
    },
}

/// The response that a client received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CallResponse {
    /// The alias was moved or removed. Includes the new revision if the service reports it.
    Moved { revision: Option<u64> },
    /// The alias is not at the expected revision, or the key was used for another request.
    Conflict,
    /// The alias to remove, or the run, does not exist.
    NotFound,
    /// The alias's current value; `version` is `None` if it does not exist.
    Alias { version: Option<u64>, revision: Option<u64> },
    /// The run that belongs to the idempotency key.
    Submitted { run: String },
    /// The run was cancelled.
    Cancelled,
    /// The run cannot be cancelled because it has already finished.
    Ended,
    /// The run's state and the idempotency key it was submitted with (its uid).
    Run { key: String, state: RunState },
}

/// How a call ended. Times are in nanoseconds since the recording began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallOutcome {
    Answered {
        at_ns: u64,
        answer: CallResponse,
    },
    /// The call may have taken effect, may do so later, or may never do so, as after a timeout or a
    /// lost connection.
    Unknown {
        why: String,
    },
    /// The call definitely had no effect and never will: it was never sent, or was rejected before
    /// execution.
    Failed {
        why: String,
    },
}

/// One client call and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEvent {
    pub client: u32,
    pub call: Call,
    pub called_at_ns: u64,
    pub end: CallOutcome,
}

/// All calls, sorted by invocation time. `src/file.rs` describes the file format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub events: Vec<HistoryEvent>,
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SetAlias { alias, version: Some(version) } => {
                write!(f, "set {alias} to {version}")
            }
            Self::SetAlias { alias, version: None } => write!(f, "remove {alias}"),
            Self::CompareAndSet { alias, expected_revision, version } => {
                let version = version.map_or_else(|| "none".into(), |version| version.to_string());
                write!(f, "set {alias} to {version} if at revision {expected_revision}")
            }
            Self::ReadAlias { alias } => write!(f, "read {alias}"),
            Self::Submit { key, request } => write!(f, "submit {request} with key {key}"),
            Self::Cancel { run } => write!(f, "cancel {run}"),
            Self::ReadRun { run } => write!(f, "read {run}"),
        }
    }
}

impl fmt::Display for CallResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = |revision: &Option<u64>| {
            revision.map(|revision| format!(", revision {revision}")).unwrap_or_default()
        };
        match self {
            Self::Moved { revision } => write!(f, "done{}", at(revision)),
            Self::Conflict => f.write_str("conflict"),
            Self::NotFound => f.write_str("not found"),
            Self::Alias { version: None, .. } => f.write_str("no such alias"),
            Self::Alias { version: Some(version), revision } => {
                write!(f, "version {version}{}", at(revision))
            }
            Self::Submitted { run } => f.write_str(run),
            Self::Cancelled => f.write_str("cancelled"),
            Self::Ended => f.write_str("ended already"),
            Self::Run { key, state } => write!(f, "{state}, key {key}"),
        }
    }
}

impl fmt::Display for CallOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Answered { answer, .. } => answer.fmt(f),
            Self::Unknown { why } if why.is_empty() => f.write_str("unknown"),
            Self::Unknown { why } => write!(f, "unknown: {why}"),
            Self::Failed { why } => write!(f, "failed: {why}"),
        }
    }
}
