//! `StoreFiles`, the files of a blob store in either kind of location.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use runyard_s3::S3Settings;

use super::backend::{
    BannableBackend, BucketBackend, FolderBackend, PackReadError, StoreBackend, StoredFile,
    WaitPermit, WriteBan, WriteOptions,
};
use super::{BlobLocation, StoreError, copied_directory, fence, format};

/// Reads and writes named files in a store's location, such as the backups beside the packs. It
/// works whether or not the store is open, and whether or not this process is its writer.
///
/// Names are relative and `/`-separated, and `""` is the top directory. Methods block. Clones share
/// connections and caches.
#[derive(Debug, Clone)]
pub struct StoreFiles {
    pub(super) backend: Arc<dyn StoreBackend>,
    /// The same object as `backend`.
    bannable: Arc<BannableBackend>,
    /// The highest writer's term that a listing has shown.
    pub(super) seen_term: Arc<AtomicU64>,
}

impl StoreFiles {
    pub(super) fn new(backend: impl StoreBackend + 'static) -> Self {
        let bannable = Arc::new(BannableBackend::new(Arc::new(backend)));
        Self { backend: bannable.clone(), bannable, seen_term: Arc::default() }
    }

    /// Prepares access to `location`, without sending a request.
    pub fn connect(location: &BlobLocation, settings: &S3Settings) -> Result<Self, StoreError> {
        match location {
            BlobLocation::Folder(dir) => Ok(Self::folder(dir)),
            BlobLocation::S3(location) => {
                let client =
                    runyard_s3::connect(location, &settings.clone().require_credentials()?)?;
                let server = Arc::new(client.store().clone());
                Ok(Self::new(BucketBackend::new(client, server)))
            }
        }
    }

    /// Like [`Self::connect`], with the process's `AWS_*` variables if `location` is a bucket.
    pub fn from_environment(location: &BlobLocation) -> Result<Self, StoreError> {
        match location {
            BlobLocation::Folder(dir) => Ok(Self::folder(dir)),
            BlobLocation::S3(_) => Self::connect(location, &S3Settings::from_env()?),
        }
    }

    /// Prepares access to a directory, which need not exist yet.
    pub fn folder(dir: impl AsRef<Path>) -> Self {
        // Use an absolute path: file paths are sent to local clients, which have a different
        // working directory. If there is none, every operation fails too.
        let dir = std::path::absolute(&dir).unwrap_or_else(|_| dir.as_ref().to_owned());
        Self::new(FolderBackend::new(dir))
    }

    pub fn location(&self) -> &BlobLocation {
        self.backend.location()
    }

    /// Makes this value, its clones and a store that was opened with them read-only for good.
    pub fn ban_writes(&self, ban: WriteBan) {
        self.bannable.ban.get_or_init(|| ban);
    }

    /// Returns why writes are banned, if they are.
    pub fn write_ban(&self) -> Option<WriteBan> {
        self.bannable.ban.get().copied()
    }

    /// Fails with [`StoreError::ReadOnly`] if writes are banned. Never waits for the store.
    pub fn check_writable(&self) -> Result<(), StoreError> {
        self.bannable.writable().map(drop)
    }

    pub(super) fn is_bucket(&self) -> bool {
        self.backend.as_bucket().is_some()
    }

    /// Counts this thread among the limited number that may wait for a bucket. Call before waiting
    /// for a lock that is held during a request to it.
    pub(super) fn acquire_bucket_permit(&self) -> Result<WaitPermit<'_>, StoreError> {
        let bucket = self.backend.as_bucket();
        bucket.map_or_else(|| Ok(WaitPermit::default()), BucketBackend::acquire_bucket_permit)
    }

    /// Checks that a bucket can be written, read in ranges and listed, and that deletion works. Does
    /// nothing for a directory, or if writes are banned.
    pub fn probe(&self) -> Result<(), StoreError> {
        let bucket = self.backend.as_bucket().filter(|_| self.write_ban().is_none());
        bucket.map_or(Ok(()), BucketBackend::probe)
    }

    /// Returns the files in `dir`, sorted by name. A missing directory counts as empty.
    pub fn list(&self, dir: &str) -> Result<Vec<StoredFile>, StoreError> {
        let mut files = self.backend.list(validated_name(dir)?)?.files;
        files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(files)
    }

    /// Returns the names of the directories in `dir`, sorted.
    pub fn list_dirs(&self, dir: &str) -> Result<Vec<String>, StoreError> {
        let mut dirs = self.backend.list(validated_name(dir)?)?.dirs;
        dirs.sort();
        Ok(dirs)
    }

    /// Reads a file. Returns `None` if it does not exist.
    pub fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.backend.get(validated_name(name)?)
    }

    /// Reads at most the first `bytes` of a file. Returns `None` if it does not exist, or has just
    /// been replaced by a shorter one.
    pub fn get_first_bytes(&self, name: &str, bytes: u32) -> Result<Option<Bytes>, StoreError> {
        let Some(size) = self.backend.size(validated_name(name)?)? else { return Ok(None) };
        let result = self.backend.read_range(name, 0..size.min(bytes.into()) as u32);
        // Unlike a pack, the file may be replaced, so it must not stay cached.
        self.backend.close(name);

        match result {
            Ok(data) => Ok(Some(data)),
            Err(PackReadError::Damaged(_)) => Ok(None),
            Err(PackReadError::Unavailable(error)) => Err(error),
        }
    }

    /// Creates or replaces a file, atomically and durably.
    pub fn put(&self, name: &str, data: impl Into<Bytes>) -> Result<(), StoreError> {
        self.backend.put(validated_name(name)?, &[data.into()], WriteOptions::default())
    }

    /// Like [`Self::put`], with the contents of a local file. In a directory, a private file stays
    /// private.
    pub fn put_file(&self, name: &str, source: &Path) -> Result<(), StoreError> {
        self.backend.put_file(validated_name(name)?, source)
    }

    /// Deletes a file, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), StoreError> {
        self.backend.delete(validated_name(name)?)
    }

    /// Returns whether a store has been created here.
    pub fn has_store(&self) -> Result<bool, StoreError> {
        Ok(format::read(self)?.is_some())
    }

    /// Returns whether blobs have been stored here.
    pub fn has_blobs(&self) -> Result<bool, StoreError> {
        // A bucket has no empty directories, so a copy there may consist of journals alone.
        Ok(self.backend.names("")?.iter().any(|name| name == "projects")
            || !copied_directory::journals(self)?.is_empty())
    }

    /// Returns the term of the last cluster leader that wrote here, or 0 if there was none.
    pub fn last_writer_term(&self) -> Result<u64, StoreError> {
        Ok(fence::highest_owner(self)?.map_or(0, |writer| writer.term))
    }

    /// Returns the highest writer's term that this process has come across. Never waits for the
    /// store.
    pub fn highest_seen_term(&self) -> u64 {
        self.seen_term.load(Ordering::Acquire)
    }
}

/// Rejects a name that could lead out of the store.
fn validated_name(name: &str) -> Result<&str, StoreError> {
    if name.starts_with('/') || name.split('/').any(|part| part == "..") {
        return Err(StoreError::io("use the file name", name)(
            std::io::ErrorKind::InvalidInput.into(),
        ));
    }
    Ok(name.trim_end_matches('/'))
}
