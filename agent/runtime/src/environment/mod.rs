//! Python environments, built once per content key and shared read-only by all stages on a node.
//!
//! `DIR/KEY/` is a virtual environment. It is built in place because its scripts contain their own
//! path, so it cannot be moved. Its `.complete` file marks it as fully built, and that file's
//! modification time is the time of last use. Builders hold `DIR/KEY.lock` exclusively, and users
//! hold it shared.

mod build;
mod evict;
mod key;
mod scope;
mod tool;

pub use build::{BuiltEnvironment, EnvironmentCache, EnvironmentPin};
pub use evict::{CachedEnvironment, EvictionSummary, bytes_on_disk};
pub use key::EnvironmentSpec;
pub use scope::{CacheScope, private_cache_variables};
pub use tool::{PythonInterpreter, find_python};

use std::io;
use std::path::PathBuf;

use crate::step::StepError;

/// Why an environment could not be provided.
#[derive(Debug, thiserror::Error)]
pub enum EnvironmentError {
    /// No interpreter of the requested version was found.
    #[error(
        "Python {wanted} not found on PATH ({tried}); install it, or install `uv` to download it automatically"
    )]
    NoPython {
        /// The requested version, or `3`.
        wanted: String,
        /// The interpreters that were tried.
        tried: String,
    },
    /// The lock file requires uv, which is not installed.
    #[error(
        "uv.lock requires `uv`, which is not on the stage user's PATH on this node: install it (`pip \
         install uv`), or use a requirements file (`uv export -o requirements.txt`)"
    )]
    NoUv,
    /// uv could not read the lock file.
    #[error("`uv export` cannot read uv.lock: {0}")]
    Lock(String),
    /// A build step failed.
    #[error("cannot build the Python environment {key}: `{step}` failed ({how}):\n{tail}")]
    Step {
        /// The content key.
        key: String,
        /// The command, shortened.
        step: String,
        /// The command's exit status.
        how: String,
        /// The tail of the command's output.
        tail: String,
    },
    /// The log callback cancelled the build.
    #[error("the build of the Python environment {key} was cancelled")]
    Cancelled {
        /// The content key.
        key: String,
    },
    /// A file system operation failed.
    #[error("cannot {what} {path}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The path that it failed on.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl From<StepError> for EnvironmentError {
    fn from(StepError { what, program, source }: StepError) -> Self {
        Self::Io { what, path: program, source }
    }
}
