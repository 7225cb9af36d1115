//! Errors of creating and opening a data directory.

use std::path::{Path, PathBuf};

use runyard_consensus::StartError;
use runyard_transport::SecretFileError;
use runyard_transport::ca::{CaError, ExternalCaError};

/// The reason why a data directory could not be created or read.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("failed to create the WAL in {}", dir.display())]
    Log {
        dir: PathBuf,
        #[source]
        source: StartError,
    },
    #[error("failed to create the cluster's CA")]
    Ca(#[from] CaError),
    #[error("cannot use the CA in {}", path.display())]
    Authority {
        path: PathBuf,
        #[source]
        source: Box<ExternalCaError>,
    },
    #[error("cannot use the secret in {}", path.display())]
    Secret {
        path: PathBuf,
        #[source]
        source: SecretFileError,
    },
    #[error("failed to access {}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{} already contains a cluster; start it with `runyard server`, or choose another directory", dir.display())]
    Exists { dir: PathBuf },
    #[error("{} contains no coordinator data", dir.display())]
    Missing { dir: PathBuf },
    #[error("{} is corrupt: {reason}; restore it from a copy", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("failed to get random bytes for a key from the operating system")]
    Random,
}

impl InitError {
    pub fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| {
            let source = runyard_transport::explain_denied(&path, error);
            Self::Io { path, source }
        }
    }
}
