//! Errors from reading, verifying and restoring backups.

use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
use runyard_blobs::store::StoreUse;
use runyard_consensus::StartError;
use runyard_datadir::error::InitError;
use runyard_transport::SecretFileError;

/// The reason why a backup is unusable, or why a restore or recovery failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("cannot read {}", path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{} is not a Runyard backup", path.display())]
    NotABackup { path: PathBuf },
    #[error("{} has format {found}, but runyard {} supports only formats up to {supported}", path.display(), env!("CARGO_PKG_VERSION"))]
    UnsupportedFormat { path: PathBuf, found: u32, supported: u32 },
    #[error("{} is corrupt at byte {offset}: {reason}", path.display())]
    Damaged { path: PathBuf, offset: u64, reason: String },
    /// The checksums match, but authentication failed: the file was modified after a coordinator
    /// wrote it.
    #[error("{} was modified after it was written: authentication with the cluster's sealing key failed", path.display())]
    Tampered { path: PathBuf },
    #[error("cannot use the sealing key in {}", path.display())]
    Key {
        path: PathBuf,
        #[source]
        source: SecretFileError,
    },
    #[error("{} does not contain a sealing key: expected a line of 64 hexadecimal digits, plus one line for \
         each previous key", path.display())]
    NoKey { path: PathBuf },
    #[error("{} contains sealing key {found}, but the backup requires key {required}", path.display())]
    WrongKey { path: PathBuf, found: String, required: String },
    #[error("cannot use the state in {}: {reason}", path.display())]
    State { path: PathBuf, reason: String },
    #[error("failed to read the blob store")]
    Blobs(#[from] StoreError),
    #[error("{} has no blob store", dir.display())]
    NoStore { dir: PathBuf },
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("cannot use the data in {}", dir.display())]
    Directory {
        dir: PathBuf,
        #[source]
        source: Box<StartError>,
    },
    /// The directory belongs to another user, so the coordinator could not read files that this
    /// process creates in it.
    #[error("{} is owned by {owner}, but this command runs as {user}: the coordinator would be unable to read \
         the files created there", dir.display())]
    WrongUser { dir: PathBuf, owner: String, user: String },
    #[error(
        "the coordinator in {} is the cluster's only member and needs no recovery; just start it", dir.display()
    )]
    SoleMember { dir: PathBuf },
    #[error("the blob store {store} is still in use: {evidence}")]
    StoreInUse { store: String, evidence: StoreUse },
    #[error("the coordinator in {} has no shared blob store, or this host cannot see it", dir.display())]
    NoSharedStore { dir: PathBuf },
    #[error("the coordinator in {} is a rehearsal, which never writes to the blob store", dir.display())]
    Rehearsal { dir: PathBuf },
}

impl BackupError {
    pub(crate) fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| {
            let source = runyard_transport::explain_denied(&path, error);
            Self::Io { path, source }
        }
    }
}
