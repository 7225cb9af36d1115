//! Python environments, built once per content key and shared read-only by all stages on a node.
//!
//! `DIR/KEY/` is a virtual environment or a conda environment. It is built in place because its scripts contain their own
//! path, so it cannot be moved. Its `.complete` file marks it as fully built, and that file's
//! modification time is the time of last use. Builders hold `DIR/KEY.lock` exclusively, and users
//! hold it shared. `DIR/KEY.build/` has the temporary files of a build.

mod activation;
mod build;
mod cache;
mod conda;
mod credentials;
mod cuda;
mod evict;
mod files;
mod indexes;
mod install;
mod key;
mod pip_config;
mod plan;
mod private_indexes;
mod pyenv;
mod scope;
mod script;
mod step_runner;
mod tool;
mod variables;

pub use activation::Activation;
pub use cache::{BuiltEnvironment, EnvironmentCache, EnvironmentPin};
pub use credentials::{BuildSecrets, is_credential_name, is_installer_variable};
pub(crate) use credentials::{git_login_variables, login_ranges};
pub use cuda::{CudaRequirement, required_cuda};
pub use evict::{CachedEnvironment, EvictionSummary, bytes_on_disk};
pub use private_indexes::without_index_credentials;
pub use runyard_requirements::{
    CondaPackages, EnvironmentSpec, LockedPackage, PackageIndex, UvSources,
};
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
    /// The host lacks the requested version, and uv failed to download it.
    #[error(
        "Python {wanted} is not on this node's PATH, and uv cannot download it; install it, or set \
         UV_PYTHON_INSTALL_MIRROR for the agent:\n{tail}"
    )]
    PythonDownload {
        /// The requested version, or `3`.
        wanted: String,
        /// The tail of uv's output.
        tail: String,
    },
    /// The environment requires uv, which is not installed.
    #[error(
        "{needed_by} requires `uv`, which is not on the stage user's PATH on this node: install it \
         (`pip install uv`), or use a requirements file that names its indexes with `--extra-index-url`"
    )]
    NoUv {
        /// The kind of file that requires uv.
        needed_by: &'static str,
    },
    /// The environment requires micromamba, which is not installed.
    #[error(
        "a conda environment requires `micromamba`, which is not on the stage user's PATH on this \
         node: install it, or use a requirements file or an `image:`"
    )]
    NoMicromamba,
    /// The `pip:` section of a conda environment includes a project that only uv can install.
    #[error(
        "the `pip:` section includes a project with uv's indexes or sources, which pip ignores; list \
         its dependencies there instead, with `--extra-index-url`"
    )]
    UvSourcesWithConda,
    /// A public package could take the place of a private one.
    #[error("{0}")]
    PrivateIndex(String),
    /// uv could not read the lock file.
    #[error("`uv export` cannot read uv.lock: {0}")]
    Lock(String),
    /// A build step failed.
    #[error("cannot build the Python environment {key}: `{step}` failed ({status}):\n{tail}")]
    Step {
        /// The content key.
        key: String,
        /// The command, shortened.
        step: String,
        /// The command's exit status.
        status: String,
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
    #[error("cannot {operation} {path}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The path that it failed on.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl EnvironmentError {
    /// Appends the advice that `hint` finds for the output of a failed step, or for a refusal.
    fn with_hint(mut self, hint: impl FnOnce(&str) -> Option<String>) -> Self {
        if let Self::Step { tail, .. } | Self::PrivateIndex(tail) = &mut self
            && let Some(hint) = hint(tail)
        {
            tail.extend(["\nhelp: ", &hint]);
        }
        self
    }
}

impl From<StepError> for EnvironmentError {
    fn from(StepError { operation, program, source }: StepError) -> Self {
        Self::Io { operation, path: program, source }
    }
}
