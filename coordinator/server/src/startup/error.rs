//! The errors of starting and running a coordinator.

use std::path::PathBuf;
use std::time::Duration;

use runyard_blobs::StoreError;
use runyard_cluster::certificate_renewal::CertRenewalError;
use runyard_cluster::raise::RaiseError;
use runyard_cluster::versions::PreUpgradeBackupError;
use runyard_consensus::StartError;
use runyard_datadir::error::InitError;
use runyard_datadir::shared_blob_dir::SharedBlobDirError;
use runyard_pki::error::CaSetError;
use runyard_replication::ProposalError;
use runyard_transport::server_tls::ListenError;
use runyard_transport::task::BlockingError;
use tokio::task::JoinError;

/// Timeout for replaying the WAL at startup.
pub(super) const REPLAY_TIMEOUT: Duration = Duration::from_secs(600);

/// An error that prevented a coordinator from starting, or made it stop.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error(transparent)]
    Init(#[from] InitError),
    #[error("failed to start from {}", dir.display())]
    Consensus {
        dir: PathBuf,
        #[source]
        source: Box<StartError>,
    },
    #[error("failed to replay the WAL in {}: timed out after {} s", dir.display(), REPLAY_TIMEOUT.as_secs())]
    Replay { dir: PathBuf },
    /// The coordinator cannot continue, for example because the log has an entry that this binary
    /// does not understand.
    #[error("{0}")]
    Stopped(String),
    /// A member of a multi-coordinator cluster was started without the shared blob directory. It
    /// would act as if it were the whole cluster.
    #[error("the coordinator in {} belongs to a multi-coordinator cluster; start it with --blobs DIR, the \
         shared blob directory, which is remembered for later starts", dir.display())]
    MissingSharedStore { dir: PathBuf },
    #[error(transparent)]
    SharedBlobDir(#[from] SharedBlobDirError),
    /// The state is from a release that kept no blobs in a bucket.
    #[error(
        "the blobs can be kept in {location} only after the state is upgraded; start without --blobs, then run \
         `runyard cluster move-blobs {location}`"
    )]
    BucketBeforeRaise { location: String },
    #[error("this coordinator cannot lead yet: {0}")]
    NotLeading(String),
    #[error("failed to open the blob store in {}", dir.display())]
    Store {
        dir: PathBuf,
        #[source]
        source: Box<StoreError>,
    },
    #[error("failed to listen for users and agents")]
    Listen(#[from] ListenError),
    #[error("failed to create the server certificate")]
    Certificate(#[from] runyard_transport::ca::CaError),
    #[error(transparent)]
    Renew(#[from] CertRenewalError),
    /// The cluster's certificate authorities cannot be used.
    #[error(transparent)]
    Authority(#[from] CaSetError),
    #[error("failed to serve requests")]
    Serve(#[source] tonic::transport::Error),
    #[error(transparent)]
    PreUpgradeBackup(#[from] PreUpgradeBackupError),
    #[error(transparent)]
    Raise(#[from] RaiseError),
    #[error("failed to revoke the credentials that were revoked after the backup; start again")]
    Revocations(#[source] ProposalError),
    #[error("a background thread failed while {0}")]
    TaskFailed(&'static str, #[source] JoinError),
}

impl ServerError {
    /// Returns a function that maps the failure of the blocking task for `activity`.
    pub(super) fn task_failed(activity: &'static str) -> impl FnOnce(BlockingError) -> Self {
        move |error| Self::TaskFailed(activity, error.0)
    }

    /// Returns whether this binary cannot read the coordinator's files, as after a downgrade.
    pub fn has_unreadable_state(&self) -> bool {
        let Self::Consensus { source, .. } = self else { return false };
        matches!(source.as_ref(), StartError::Restore { .. } | StartError::NewerFormat { .. })
    }

    /// Returns whether the coordinator's WAL is missing or corrupt. Such a coordinator cannot
    /// recover and must be replaced.
    pub fn has_lost_log(&self) -> bool {
        let Self::Consensus { source, .. } = self else { return false };
        matches!(
            source.as_ref(),
            StartError::Empty { .. }
                | StartError::Corrupt { .. }
                | StartError::LostAcknowledged { .. }
        )
    }
}
