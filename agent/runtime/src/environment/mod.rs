//! Python environments, built once per content and shared read-only by all stages of a node.
//!
//! `DIR/KEY/` is a virtual environment built in place (its scripts name their own path, so
//! it can't be moved); the file `.complete` in it says that it is whole, and its modification time
//! is the time of last use. `DIR/KEY.lock` serialises builders, and is held shared by users.

mod build;
mod evict;
mod key;
mod tool;

pub use build::{BuiltEnvironment, EnvironmentCache, EnvironmentPin};
pub use evict::{CachedEnvironment, EvictionSummary, bytes_on_disk};
pub use key::EnvironmentSpec;
pub use tool::{PythonInterpreter, find_python};

use std::io;
use std::path::PathBuf;

use crate::step::StepError;

/// Why an environment could not be had.
#[derive(Debug, thiserror::Error)]
pub enum EnvironmentError {
    /// No interpreter of that version.
    #[error("no Python {wanted} on PATH ({tried}); install it, or `uv`, which fetches it")]
    NoPython {
        /// The version asked for, or `3`.
        wanted: String,
        /// What was looked at.
        tried: String,
    },
    /// A lock file that only uv reads, and no uv.
    #[error(
        "uv.lock is read by `uv`, which is not on this node's PATH for the user of its stages: install it \
         (`pip install uv`), or name a requirements file (`uv export -o requirements.txt`)"
    )]
    NoUv,
    /// uv refused a lock file.
    #[error("`uv export` cannot read uv.lock: {0}")]
    Lock(String),
    /// A step of the build failed; the last lines of its output are here.
    #[error("cannot build the Python environment {key}: `{step}` failed ({how}):\n{tail}")]
    Step {
        /// The content key.
        key: String,
        /// The command, shortened.
        step: String,
        /// Its exit status.
        how: String,
        /// The end of what it printed.
        tail: String,
    },
    /// The build was called off by its log callback.
    #[error("the build of the Python environment {key} was cancelled")]
    Cancelled {
        /// The content key.
        key: String,
    },
    /// The file system refused.
    #[error("cannot {what} {path}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
}

impl From<StepError> for EnvironmentError {
    fn from(StepError { what, program, source }: StepError) -> Self {
        Self::Io { what, path: program, source }
    }
}
