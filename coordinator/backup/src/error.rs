//! Errors from reading, verifying and restoring backups.

use std::path::{Path, PathBuf};

use runyard_blobs::StoreError;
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
    #[error("{} is no backup of runyard", path.display())]
    Foreign { path: PathBuf },
    #[error("{} has format {found}; this is version {} of runyard, which reads up to {known}", path.display(), env!("CARGO_PKG_VERSION"))]
    Newer { path: PathBuf, found: u32, known: u32 },
    #[error("{} is damaged at byte {offset}: {what}", path.display())]
    Damaged { path: PathBuf, offset: u64, what: String },
    /// The checksums match, but authentication failed: the file was modified after a coordinator
    /// wrote it.
    #[error("{} was changed after it was written: its seal is not that of the group's sealing key", path.display())]
    Changed { path: PathBuf },
    #[error("cannot use the sealing key in {}", path.display())]
    Key {
        path: PathBuf,
        #[source]
        source: SecretFileError,
    },
    #[error("{} holds no sealing key: that is a line of 64 hexadecimal digits, and one more for each key before it", path.display())]
    NoKey { path: PathBuf },
    #[error("{} holds sealing key {found}, but the backup was sealed with {wanted}", path.display())]
    OtherKey { path: PathBuf, found: String, wanted: String },
    #[error("the state in {} cannot be used: {what}", path.display())]
    State { path: PathBuf, what: String },
    #[error("cannot look into the blob store")]
    Blobs(#[from] StoreError),
    #[error("{} has no blob store", dir.display())]
    NoStore { dir: PathBuf },
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("cannot use what is in {}", dir.display())]
    Directory {
        dir: PathBuf,
        #[source]
        source: Box<StartError>,
    },
    /// The directory belongs to another user, so the coordinator could not read files that this
    /// process creates in it.
    #[error("{} belongs to {owner}, and this is {user}: the coordinator could not read what would be made there", dir.display())]
    OtherUser { dir: PathBuf, owner: String, user: String },
    #[error(
        "the coordinator in {} has no other to miss: it goes on by itself as soon as it is started", dir.display()
    )]
    Alone { dir: PathBuf },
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
