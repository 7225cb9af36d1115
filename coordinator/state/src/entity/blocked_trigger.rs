//! What keeps a repository's triggers from starting their runs.

use std::fmt;

use runyard_types::TimestampMs;
use serde::{Deserialize, Serialize};

/// A part of a repository's automation that can be blocked by itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TriggerSource {
    /// Reading refs and pull requests, which all triggers need.
    Poll,
    /// Sending statuses and comments to the forge.
    Reports,
    /// The pushes to one branch or tag, by its full name.
    Push {
        file: String,
        git_ref: String,
    },
    Schedule {
        file: String,
    },
    Data {
        file: String,
    },
}

impl TriggerSource {
    /// Returns the pipeline file, or `None` if all files are affected.
    pub fn file(&self) -> Option<&str> {
        match self {
            Self::Poll | Self::Reports => None,
            Self::Push { file, .. } | Self::Schedule { file } | Self::Data { file } => Some(file),
        }
    }
}

/// Says what does not work while the source is blocked.
impl fmt::Display for TriggerSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Poll => f.write_str("polling fails, so triggers wait"),
            Self::Reports => f.write_str("statuses and comments cannot be sent"),
            Self::Push { file, git_ref } => match git_ref.strip_prefix("refs/tags/") {
                Some(tag) => write!(f, "the tag {tag} cannot start {file}"),
                None => {
                    let branch = git_ref.strip_prefix("refs/heads/").unwrap_or(git_ref);
                    write!(f, "the push to {branch} cannot start {file}")
                }
            },
            Self::Schedule { file } => write!(f, "the schedule cannot start {file}"),
            Self::Data { file } => write!(f, "the data trigger cannot start {file}"),
        }
    }
}

/// Why a [`TriggerSource`] starts no run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedTrigger {
    pub kind: BlockKind,
    /// The commit that was to run. Empty if there is none.
    pub commit: String,
    pub reason: String,
    /// False for a push to a ref that is neither a release ref nor the default branch.
    pub affects_releases: bool,
    /// When this reason was first recorded. Set by `apply`.
    pub since: TimestampMs,
}

/// What ends a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlockKind {
    /// Each poll tries again, and the cause may pass by itself.
    Delayed,
    /// Each poll tries again, but a user must remove the cause.
    Broken,
    /// The commit or firing is given up. Only a later one can start a run.
    Refused,
}
