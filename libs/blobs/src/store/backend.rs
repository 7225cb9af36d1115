//! The interface between the store and the place that holds its files, with one implementation for
//! a directory and one for an S3 bucket.
//!
//! Invariant: a file is reported missing or damaged only on a definite answer. Every other failure
//! is an error.

mod block_cache;
mod bucket;
mod folder;
mod presigning;
mod probe;
mod range_signing;
mod runtime;
mod waiting_threads;
mod write_ban;

use std::fmt::Debug;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::time::SystemTime;

use bytes::Bytes;

use super::pack_name::PackListing;
use super::{BlobLocation, StoreError};
use crate::pack::{PackEntry, PackError, PackId};
pub(super) use bucket::BucketBackend;
pub(super) use folder::FolderBackend;
pub(super) use probe::PROBE_DIR;
#[cfg(test)]
pub(super) use waiting_threads::WAITING_THREADS_MAX;
pub(super) use waiting_threads::WaitPermit;
pub(super) use write_ban::BannableBackend;
pub use write_ban::WriteBan;

/// A file of a store, as found by a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredFile {
    /// The last component of the file's name.
    pub name: String,
    /// Size in bytes.
    pub size: u64,
    pub modified: SystemTime,
}

/// The contents of one directory, in no particular order.
#[derive(Debug, Default)]
pub(super) struct DirContents {
    pub(super) files: Vec<StoredFile>,
    pub(super) dirs: Vec<String>,
}

/// Why part of a pack could not be read.
#[derive(Debug)]
pub(super) enum PackReadError {
    /// The file is missing, truncated, corrupt or in another format.
    Damaged(PackError),
    /// The request failed, which says nothing about the file.
    Unavailable(StoreError),
}

impl PackReadError {
    pub(super) fn missing() -> Self {
        Self::Damaged(PackError::Io(ErrorKind::NotFound.into()))
    }

    pub(super) fn truncated() -> Self {
        Self::Damaged(PackError::Io(ErrorKind::UnexpectedEof.into()))
    }
}

impl From<PackError> for PackReadError {
    fn from(error: PackError) -> Self {
        Self::Damaged(error)
    }
}

impl From<StoreError> for PackReadError {
    fn from(error: StoreError) -> Self {
        Self::Unavailable(error)
    }
}

/// Returns whether `error` means that the file does not exist.
pub(super) fn is_missing(error: &PackError) -> bool {
    matches!(error, PackError::Io(source) if source.kind() == ErrorKind::NotFound)
}

/// How a file is written in a directory. A bucket needs neither setting.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteOptions<'a> {
    /// The directory for the temporary file. If it is set, the file's own directory must exist.
    pub(super) work_dir: Option<&'a Path>,
    /// Whether only the owner may read the file.
    pub(super) is_private: bool,
}

/// How chunks that lie close together are read with one call.
#[derive(Debug, Clone, Copy)]
pub(super) struct CoalescingLimits {
    /// Maximum size of the read.
    pub(super) bytes: u32,
    /// Maximum unwanted bytes between two chunks.
    pub(super) gap_bytes: u32,
}

/// Holds a store's files. Names are relative and `/`-separated, and `""` is the top directory.
///
/// All methods block. Writes are atomic and durable, and visible to every later read and listing.
pub(super) trait StoreBackend: Debug + Send + Sync {
    fn location(&self) -> &BlobLocation;

    /// Lists a directory. A missing directory counts as empty.
    fn list(&self, dir: &str) -> Result<DirContents, StoreError>;

    /// Returns the names of a directory's files and subdirectories, which can be much cheaper than
    /// [`Self::list`].
    fn names(&self, dir: &str) -> Result<Vec<String>, StoreError>;

    /// Lists a directory of packs. Without `needs_metadata`, sizes and times may be zero.
    fn list_packs(&self, dir: &str, needs_metadata: bool) -> Result<PackListing, StoreError>;

    /// Fails if the files in `dir` may appear to be missing although they are not lost, for example
    /// because a file system is not mounted.
    fn check_reachable(&self, dir: &str) -> Result<(), StoreError>;

    /// Reads a whole file, without using a cache.
    fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError>;

    fn size(&self, name: &str) -> Result<Option<u64>, StoreError>;

    fn put(&self, name: &str, parts: &[Bytes], options: WriteOptions<'_>)
    -> Result<(), StoreError>;

    /// Stores a copy of the local file `source`.
    fn put_file(&self, name: &str, source: &Path) -> Result<(), StoreError>;

    /// Turns the complete upload of pack `id` in the local file `part` into the file `name`.
    fn adopt_upload(&self, name: &str, id: PackId, part: &Path) -> Result<(), StoreError>;

    /// Creates an empty entry that [`Self::names`] finds, unless it exists.
    fn create_marker(&self, name: &str) -> Result<(), StoreError>;

    /// Deletes a file, if it exists.
    fn delete(&self, name: &str) -> Result<(), StoreError>;

    fn read_pack_index(&self, name: &str, id: PackId) -> Result<Vec<PackEntry>, PackReadError>;

    /// Reads exactly `range` of a pack or journal, possibly through a cache.
    fn read_range(&self, name: &str, range: Range<u32>) -> Result<Bytes, PackReadError>;

    /// Drops what is cached of a file, so that the next read goes to the file itself.
    fn close(&self, name: &str);

    /// Returns the limits for reading a run of nearby chunks with one call.
    fn run_limits(&self) -> CoalescingLimits;

    /// Returns the bucket, for what only a bucket offers.
    fn as_bucket(&self) -> Option<&BucketBackend> {
        None
    }
}
