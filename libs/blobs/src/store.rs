//! The coordinator's blob store. Each project has a set of packs, a chunk index,
//! and the entries of the stage cache, which are called action objects.
//!
//! ```text
//! DIR/format, DIR/lock
//! DIR/projects/NAME/packs/ID.pack     finished packs, named by the BLAKE3 of their index
//! DIR/projects/NAME/packs/ID-N.pack   the same, under a name that is never reused
//! DIR/projects/NAME/packs/N.journal   small puts, until there are enough for a pack
//! DIR/projects/NAME/uploads/ID.part   partial pack uploads
//! DIR/projects/NAME/actions/N.log     action objects
//! DIR/writers/TERM-PEER/NAME/         journals and partial uploads, if a cluster shares DIR
//! ```
//!
//! DIR is a directory or a prefix in an S3 bucket; see the `backend` module. A bucket has no
//! journals, because each batch of small puts becomes a pack, and its partial uploads are in a local
//! scratch directory.
//!
//! The store does not touch anything else in DIR, such as the coordinators' `backups/`.
//!
//! Invariant: a chunk is in the index only once its data is durable; unverified data is never
//! returned; deduplication and existence checks are scoped to a project.
//!
//! Several processes may have a store open, but only one writes. The `fence` module explains why a
//! takeover loses nothing.

mod actions;
mod availability;
mod backend;
mod blocking;
mod collect;
mod copied_directory;
mod direct;
mod durable;
mod fence;
mod files;
mod format;
mod import;
mod index;
mod journal;
mod large_trees;
mod local;
mod location;
mod location_copy;
mod lookups;
mod pack_name;
mod parallel;
mod partial_uploads;
mod prefetch;
mod presigned_reads;
mod project;
mod read_windows;
mod reads;
mod reserve;
mod roll_call;
mod selection_digest;
mod stage_cache;
#[cfg(test)]
mod test_bucket;
#[cfg(test)]
mod tests;
mod upload;

pub use availability::unless_unavailable;
pub use backend::{StoredFile, WriteBan};
pub use collect::{
    ChunkMarks, ChunkSet, ChunkWalk, CollectError, CollectReport, Collection, CollectionGuard,
    CollectionMode, CollectionPause, CollectionPermit, GracePeriod, GroupedMarks, PackAudit,
    PackProblem, RootShape, SpillingSet, UploadOwner, WalkError,
};
pub use direct::{DIRECT_URL_TTL, DirectUpload};
pub use fence::{last_writer_term, reset_fence};
pub use files::StoreFiles;
pub use format::store_exists;
pub use import::ImportError;
pub use local::{BlobStore, StoreOptions};
pub use location::BlobLocation;
pub use location_copy::{CopyProgress, StoreCopy};
pub use pack_name::{PackFile, PackName};
pub use reads::StoreSource;
pub use reserve::reserve_bytes;
pub use roll_call::{ROLL_CALL_FILES, ROLL_CALL_INTERVAL, RollCall, RollCallResponder, StoreUse};
pub use upload::{PackStatus, PackUpload};

pub(crate) use partial_uploads::partial_upload_path;
pub(crate) use read_windows::WINDOW_BYTES;

use std::path::PathBuf;

use runyard_s3::{S3Error, S3ErrorKind};
use runyard_types::Digest;

use crate::pack::{PackError, PackId};
use crate::tree::TreeError;

/// An error from the blob store.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file system operation failed. Use [`StoreError::is_full`] to detect a full disk.
    #[error("cannot {operation} {path}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// A request to the bucket failed, or its settings are invalid.
    #[error(transparent)]
    Bucket(#[from] S3Error),
    /// The bucket's server does not behave as the store requires.
    #[error(
        "{location} cannot hold a blob store: {reason}; use an S3 server that supports range requests and \
         is consistent after a write, with no cache in front of it"
    )]
    Unsuitable { location: String, reason: &'static str },
    /// The text is neither a path nor an S3 URL.
    #[error("invalid location of a blob store: {0}; specify a directory or s3://BUCKET/PREFIX")]
    InvalidLocation(String),
    /// This coordinator leads, but does not yet know everything that the store holds.
    #[error("the coordinator is still reading the blob store after a change of leader; try again")]
    CatchingUp,
    /// The chunk index was found damaged. No data is lost.
    #[error(
        "the coordinator is rebuilding its chunk index from the blob store; try again, and see its log if this lasts"
    )]
    IndexRebuilding,
    /// The chunk index cannot be accessed, usually because the local disk is full.
    #[error("cannot use the chunk index in {dir}: {reason}; check that disk and its free space")]
    IndexAccess { dir: PathBuf, reason: String },
    /// The call would have had to wait for the bucket. See [`BlobStore::without_waiting`].
    #[error("the data is still being transferred to or from the blob store's bucket; try again")]
    Pending,
    /// Too many threads are waiting for the bucket, or a call has been pending for too long.
    #[error("the blob store's bucket is not answering in time; try again")]
    Overloaded,
    /// Another process has the store open.
    #[error("the blob store {0} is in use by another process; stop that process first")]
    InUse(PathBuf),
    /// The file system could not lock the store, as NFS without a lock service.
    #[error(
        "cannot lock the blob store {0}: {1}; use a file system that supports flock, or enable \
         locking on the NFS server and mount"
    )]
    Lock(PathBuf, nix::errno::Errno),
    /// Another coordinator is, or is about to become, the writer. The write was not acknowledged.
    #[error(
        "this coordinator cannot write to the blob store {}: {}; try again",
        dir.display(),
        describe_writer(*term)
    )]
    Fenced { dir: PathBuf, term: u64 },
    /// Writes are [banned](StoreFiles::ban_writes). The text gives the cause and the remedy. The error
    /// is transient, so that finished work waits for the remedy instead of failing.
    #[error("{0}")]
    ReadOnly(String),
    /// The directory is not a blob store, or has a newer format.
    #[error(
        "{0} is not a blob store, or its format is not supported by this version of runyard: `{1}`"
    )]
    Format(PathBuf, String),
    /// A file could not be read while opening the store. Nothing was moved or changed.
    #[error(
        "cannot open the blob store: failed to read {path}; check its disk, its permissions and the open \
         file limit (`ulimit -n`), then restart"
    )]
    Unreadable {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// A file was written by a newer version. Nothing was moved or changed.
    #[error(
        "blob store file {path} has unsupported format {version}; upgrade runyard to the version that wrote it"
    )]
    NewerFormat { path: PathBuf, version: u16 },
    /// The project has no such chunk.
    #[error("chunk {0} is not in the store")]
    NotFound(Digest),
    /// The chunk is corrupt on disk. It counts as missing until it is uploaded again. Other lost
    /// chunks count as present until a read or a check finds them.
    #[error(
        "chunk {0} is corrupt in the store; run `runyard storage check` to find all lost data, then \
         publish its source again"
    )]
    Corrupt(Digest),
    /// An uploaded pack does not match its ID.
    #[error("pack {pack} was rejected: {reason}")]
    BadPack {
        pack: PackId,
        reason: String,
        #[source]
        source: Option<PackError>,
    },
    /// Uploaded data does not continue from the bytes already received.
    #[error("the upload of pack {pack} must resume at offset {received}, not {offset}")]
    UploadGap { pack: PackId, received: u64, offset: u64 },
    /// A chunk is empty or too large.
    #[error("chunk size must be 1 to {max} bytes, got {0}", max = crate::chunk::CHUNK_BYTES_MAX)]
    ChunkSize(usize),
    /// An action object is too large.
    #[error("action object of {0} bytes exceeds the limit of {1}")]
    CacheEntrySize(usize, usize),
    /// Too many uploads are in progress.
    #[error("{0} pack uploads are already in progress in this project; try again later")]
    TooManyUploads(usize),
    /// A tree is malformed.
    #[error("cannot read the tree")]
    Tree(#[from] TreeError),
}

/// Describes the writer of a shared store whose highest term is `term`.
fn describe_writer(term: u64) -> String {
    match term {
        // There are no writer directories.
        0 => "it has no registered writer, so its directory may not be mounted".to_owned(),
        term => format!("another coordinator is the leader in term {term}"),
    }
}

impl StoreError {
    fn from_lock_error(dir: &std::path::Path, error: nix::errno::Errno) -> Self {
        match error {
            nix::errno::Errno::EWOULDBLOCK => Self::InUse(dir.to_owned()),
            _ => Self::Lock(dir.to_owned(), error),
        }
    }

    /// Returns the error for a store that was there before and now appears to be empty.
    fn vanished(location: &BlobLocation) -> Self {
        let remedy = match location {
            BlobLocation::Folder(_) => "check that its directory is mounted",
            BlobLocation::S3(_) => "check the bucket and AWS_ENDPOINT_URL",
        };
        let message = format!("the store has disappeared; {remedy}");
        let source = std::io::Error::new(std::io::ErrorKind::NotFound, message);
        Self::io("find the blob store in", location.display_path(""))(source)
    }

    pub(crate) fn io(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { operation, path, source }
    }

    /// Returns whether the error is transient: it says nothing about the store's contents, and the
    /// caller should retry later.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Io { .. } | Self::Bucket(_) | Self::Fenced { .. } | Self::Overloaded)
            || matches!(self, Self::ReadOnly(_) | Self::IndexRebuilding | Self::IndexAccess { .. })
            || self.is_pending()
    }

    /// Returns whether the error only means that work in the background has not ended yet.
    pub fn is_pending(&self) -> bool {
        matches!(self, Self::Pending | Self::CatchingUp)
    }

    /// Returns whether the disk or bucket is full, or a quota is exceeded.
    pub fn is_full(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match self {
            Self::Io { source, .. } => matches!(source.kind(), StorageFull | QuotaExceeded),
            Self::Bucket(error) => error.kind() == S3ErrorKind::Full,
            _ => false,
        }
    }
}
