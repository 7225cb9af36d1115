//! Error types for startup, proposals, reads and fatal failures.
//!
//! A cluster's *generation* rises with each restore or recovery. The *reserve* is disk space that
//! the WAL sets aside for when the disk is full.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::ids::{ClusterId, PeerId};

const REMEDY: &str = "Nothing was changed. Keep a copy of the directory, then replace this peer if the cluster has other \
     peers, or else restore the newest backup";

/// An error from initializing or starting a peer.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error("invalid setting {name}: {reason}")]
    Config {
        /// The name of the `RaftConfig` field.
        name: &'static str,
        /// Why the value is invalid.
        reason: String,
    },
    /// The directory is locked by this or another process.
    #[error("data directory {} is in use by process {}; stop that server, or use a different directory", dir.display(), pid.map_or("(unknown)".into(), |p| p.to_string()))]
    Locked {
        /// The data directory.
        dir: PathBuf,
        /// The lock holder's PID, if recorded.
        pid: Option<u32>,
    },
    /// The directory to initialize is not empty.
    #[error("directory {} is not empty (it contains {found:?}); a new cluster needs an empty directory", dir.display())]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
        /// The name of one file found in the directory.
        found: String,
    },
    /// The directory has no WAL. A peer must not start from an empty directory, because it would
    /// have forgotten its votes.
    #[error("directory {} contains no peer data; for a new cluster, initialize it first; if the data was lost, \
         replace this peer or restore a backup", dir.display())]
    Empty {
        /// The data directory.
        dir: PathBuf,
    },
    /// The directory belongs to a different peer or cluster.
    #[error("directory {} belongs to peer {found_peer} of cluster {found_cluster}, not to peer {peer} of cluster \
         {cluster_id}; check the data directory in the configuration", dir.display())]
    WrongIdentity {
        /// The data directory.
        dir: PathBuf,
        /// The cluster that owns the directory.
        found_cluster: ClusterId,
        /// The peer that owns the directory.
        found_peer: PeerId,
        /// The configured cluster.
        cluster_id: ClusterId,
        /// The configured peer.
        peer: PeerId,
    },
    /// The configured generation is lower than the directory's.
    #[error("directory {} has generation {found}, higher than the configured {configured}, because it has since been \
         restored or recovered; use the directory's generation", dir.display())]
    OldGeneration {
        /// The data directory.
        dir: PathBuf,
        /// The directory's generation.
        found: u64,
        /// The generation in the configuration.
        configured: u64,
    },
    /// Stored data is corrupt.
    #[error("{} is corrupt at byte {offset}: {reason}. {REMEDY}", file.display())]
    Corrupt {
        /// The corrupt file.
        file: PathBuf,
        /// Byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// The files are inconsistent in a way that shows that acknowledged entries were lost.
    #[error("{} shows that acknowledged entries were lost: {reason}. {REMEDY}", file.display())]
    LostAcknowledged {
        /// The file that refers to entries missing from the WAL.
        file: PathBuf,
        /// A description of the inconsistency.
        reason: String,
    },
    /// The file was written by a newer version.
    #[error("{} has format {found}, but this version supports only formats up to {supported}; start the version \
         that wrote it, or a newer one", file.display())]
    NewerFormat {
        /// The unsupported file.
        file: PathBuf,
        /// The file's format version.
        found: u32,
        /// The highest format version that this binary supports.
        supported: u32,
    },
    /// The state machine rejected a snapshot whose checksum is valid.
    #[error("failed to restore snapshot {}", file.display())]
    Restore {
        /// The snapshot file.
        file: PathBuf,
        /// The state machine's error.
        #[source]
        source: RestoreError,
    },
    /// An I/O operation failed.
    #[error("{operation} {} failed", path.display())]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The path operated on.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// An error after which this peer's files must not be touched again in this process.
    #[error(transparent)]
    Fatal(#[from] FatalError),
}

impl StartError {
    pub(crate) fn corrupt(file: &Path, offset: usize, reason: impl Into<String>) -> Self {
        Self::Corrupt { file: file.to_owned(), offset: offset as u64, reason: reason.into() }
    }
}

/// The reason that a state machine rejected a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("the state machine rejected the snapshot: {0}")]
pub struct RestoreError(pub String);

/// The reason that a state machine cannot apply a committed entry: a newer version wrote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CannotApply(pub String);

/// An error after which the process must exit without writing again. The on-disk state is unknown,
/// and a successful retry would prove nothing. The next start recovers from the actual disk
/// contents.
#[derive(Debug, thiserror::Error)]
pub enum FatalError {
    /// A write or sync failed.
    #[error("{operation} {} failed; the server is stopping immediately, because a retry could falsely report success", path.display())]
    Disk {
        /// The operation, as a verb.
        operation: &'static str,
        /// The path operated on.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// An internal invariant was violated.
    #[error("{0}")]
    Internal(String),
    /// This binary does not understand a committed entry. All earlier entries are applied and the
    /// data on disk is intact, so a version that understands the entry can resume from there.
    #[error("cannot apply entry {index} of the log in {}: {reason}. No data was lost or changed", dir.display())]
    CannotApply {
        /// The entry's index.
        index: u64,
        /// The WAL's directory.
        dir: PathBuf,
        /// The state machine's error.
        reason: CannotApply,
    },
}

impl FatalError {
    pub(crate) fn new(operation: &'static str, path: &Path, source: io::Error) -> Self {
        Self::Disk { operation, path: path.to_owned(), source }
    }
}

/// The reason that a proposal produced no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This peer is not the leader. The proposal had no effect.
    #[error("this peer is not the leader")]
    NotLeader {
        /// The current leader, if this peer knows it.
        hint: Option<PeerId>,
    },
    /// Too many proposals are in flight. The proposal had no effect and can be retried later.
    #[error("too many proposals are in flight")]
    Busy,
    /// The entry exceeds the size limit. The proposal had no effect.
    #[error("the entry is {bytes} bytes, over the limit of {limit}")]
    TooLarge {
        /// The entry's size in bytes.
        bytes: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The disk is full and the reserve is exhausted. The proposal had no effect. Free some space
    /// before retrying.
    #[error(
        "the WAL's disk is full and its reserve is exhausted; read-only until disk space is freed"
    )]
    DiskFull,
    /// The membership change is invalid and had no effect.
    #[error("cannot change the cluster's membership: {reason}")]
    Membership {
        /// Why the change is invalid.
        reason: &'static str,
    },
    /// Leadership was lost before the outcome was known, so the proposal may still be committed.
    /// Retry with the same idempotency key.
    #[error("leadership was lost before the outcome was known")]
    Unknown,
    /// This peer is shutting down. The proposal may still be committed.
    #[error("this peer is shutting down")]
    Stopped,
}

impl ProposeError {
    /// Builds a `NotLeader` error from a raft-rs leader ID, where 0 means unknown.
    pub(crate) fn not_leader(leader: u64) -> Self {
        Self::NotLeader { hint: Some(leader).filter(|id| *id != 0).map(PeerId) }
    }
}

/// The reason that a linearizable read cannot be served now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// There is no leader to confirm the read, or leadership changed in the meantime.
    #[error("there is no leader to confirm the read")]
    NoLeader,
    /// No majority confirmed the read in time.
    #[error("timed out waiting for a majority to confirm the read")]
    Timeout,
    /// Too many reads are in flight.
    #[error("too many reads are in flight")]
    Busy,
    /// This peer is shutting down.
    #[error("this peer is shutting down")]
    Stopped,
}
