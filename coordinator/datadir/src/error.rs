//! Errors of creating and opening a data directory.

use std::path::{Path, PathBuf};

use runyard_consensus::StartError;
use runyard_transport::SecretFileError;
use runyard_transport::ca::{CaError, ExternalCaError};

/// The reason why a data directory could not be created or read.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    #[error("cannot make the log in {}", dir.display())]
    Log {
        dir: PathBuf,
        #[source]
        source: StartError,
    },
    #[error("cannot make the group's certificate authority")]
    Ca(#[from] CaError),
    #[error("cannot use the certificate authority in {}", path.display())]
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
    #[error("cannot use {}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{} has a group already; start it with `runyard server`, or name another directory", dir.display())]
    Exists { dir: PathBuf },
    #[error("{} has no coordinator's data", dir.display())]
    Missing { dir: PathBuf },
    #[error("{} is damaged: {what}; restore it from a copy", path.display())]
    Damaged { path: PathBuf, what: String },
    #[error("the system gives no random bytes for a key")]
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
