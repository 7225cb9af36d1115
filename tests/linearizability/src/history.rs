//! What clients asked Runyard for, when, and what they were told.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::runyard::RunState;

/// What a client asks for. Aliases, keys and requests are named as the client likes, as long as one name stands
/// for one thing; runs are named as the service names them, `digits-42`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Call {
    /// Without a version the alias is removed.
    SetAlias {
        alias: String,
        version: Option<u64>,
    },
    /// Sets it only if it is at `expected_revision`; 0 is that of an alias that does not exist.
    CompareAndSet {
        alias: String,
        expected_revision: u64,
        version: Option<u64>,
    },
    ReadAlias {
        alias: String,
    },
    /// `request` stands for what is submitted: the same key with another request is a conflict.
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

/// What a client was told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum CallResponse {
    /// The alias was moved, or removed; with its new revision where the service tells it.
    Moved { revision: Option<u64> },
    /// The alias is not at the expected revision, or the key was used for another request.
    Conflict,
    /// There is no such alias to remove, or no such run.
    NotFound,
    /// Where the alias stands; no version if there is no such alias.
    Alias { version: Option<u64>, revision: Option<u64> },
    /// The run that the key stands for.
    Submitted { run: String },
    /// The run was cancelled.
    Cancelled,
    /// The run can't be cancelled: it is at its end.
    Ended,
    /// How the run stands, and the key that it was submitted with (its uid).
    Run { key: String, state: RunState },
}

/// How a call ended. Times are in nanoseconds since the recording began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallOutcome {
    Answered {
        at_ns: u64,
        answer: CallResponse,
    },
    /// It may have taken effect, may still do so, or never will: a deadline, a lost connection.
    Unknown {
        why: String,
    },
    /// It certainly had no effect and never will: it never left, or was refused before anything was done.
    Failed {
        why: String,
    },
}

/// One call of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEvent {
    pub client: u32,
    pub call: Call,
    pub called_at_ns: u64,
    pub end: CallOutcome,
}

/// All calls, by the time at which they were made. `src/file.rs` describes the files that hold it.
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
