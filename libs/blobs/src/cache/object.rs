//! Handles for reading and writing a single cached object.
//!
//! An *object* is a file of concatenated chunks. If it has several, its *list* file names them.

use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use fs_err::{self as fs, File};
use runyard_types::Digest;

use super::{BlobCache, CacheError};
use crate::chunk::ChunkRef;

/// A cached object that is protected from eviction until this handle is dropped.
#[derive(Debug)]
pub struct PinnedObject {
    cache: Arc<BlobCache>,
    id: Digest,
}

impl PinnedObject {
    pub(super) fn new(cache: Arc<BlobCache>, id: Digest) -> Self {
        Self { cache, id }
    }

    /// Opens the object and updates its mtime, the only record of use that survives a restart.
    pub(crate) fn open(&self) -> Result<File, CacheError> {
        let path = self.cache.object_path(&self.id);
        let file = File::options().read(true).write(true).open(&path);
        let file = file.map_err(CacheError::io("open", &path))?;
        // If this fails, the object is merely evicted a little earlier.
        let _ = file.file().set_modified(SystemTime::now());
        Ok(file)
    }

    /// Reads `len` bytes at `offset` without verifying them.
    pub fn read(&self, offset: u64, len: u32) -> Result<Bytes, CacheError> {
        let path = self.cache.object_path(&self.id);
        let read = || {
            let mut bytes = vec![0; len as usize];
            File::open(&path)?.file().read_exact_at(&mut bytes, offset)?;
            Ok(bytes.into())
        };
        read().map_err(CacheError::io("read", &path))
    }

    pub(super) fn read_whole(&self) -> Result<Bytes, CacheError> {
        let path = self.cache.object_path(&self.id);
        fs::read(&path).map(Bytes::from).map_err(CacheError::io("read", &path))
    }

    /// Copies the object into the empty file `dest` and verifies it against `chunks`. Uses a
    /// reflink if `try_reflink` is set.
    ///
    /// On error the caller must remove the file, so that no unverified data remains. An unreadable
    /// object is removed from the cache so that it is fetched again.
    pub(crate) fn copy_to(
        &self,
        chunks: &[ChunkRef],
        dest: &std::fs::File,
        try_reflink: bool,
    ) -> Result<(), CacheError> {
        let object = self.open().inspect_err(|_| self.cache.drop_object(&self.id))?;
        let path = self.cache.object_path(&self.id);
        let is_reflinked = try_reflink && crate::files::reflink_file(object.file(), dest).is_ok();

        // After a reflink, verify the destination: those are the bytes that the stage will see.
        let source = if is_reflinked { dest } else { object.file() };
        self.read_verified(source, chunks, |data, offset| {
            if is_reflinked {
                return Ok(());
            }
            dest.write_all_at(data, offset).map_err(CacheError::io("copy", &path))
        })
    }

    /// Verifies the object against `chunks`, and removes it from the cache if that fails.
    pub(super) fn verify(&self, chunks: &[ChunkRef]) -> Result<(), CacheError> {
        let object = self.open().inspect_err(|_| self.cache.drop_object(&self.id))?;
        self.read_verified(object.file(), chunks, |_, _| Ok(()))
    }

    /// Reads `source`, which is the object or a reflink of it, and passes each verified chunk and its
    /// offset to `on_chunk`.
    fn read_verified(
        &self,
        source: &std::fs::File,
        chunks: &[ChunkRef],
        on_chunk: impl Fn(&[u8], u64) -> Result<(), CacheError>,
    ) -> Result<(), CacheError> {
        let path = self.cache.object_path(&self.id);
        let (mut offset, mut buffer) = (0, Vec::new());
        for chunk in chunks {
            buffer.resize(chunk.len as usize, 0);
            let read = source.read_exact_at(&mut buffer, offset);
            if read.is_err() || Digest::of(&buffer) != chunk.id {
                self.cache.drop_object(&self.id);
                return Err(CacheError::Corrupt(chunk.id));
            }
            on_chunk(&buffer, offset)?;
            offset += u64::from(chunk.len);
        }

        let len = source.metadata().map_err(CacheError::io("read", &path))?.len();
        if len != offset {
            self.cache.drop_object(&self.id);
            return Err(CacheError::Corrupt(self.id));
        }
        Ok(())
    }

    /// Removes the object from the cache as corrupt.
    pub(crate) fn discard(self) {
        self.cache.drop_object(&self.id);
    }
}

impl Drop for PinnedObject {
    fn drop(&mut self) {
        self.cache.lock().unpin(&self.id);
    }
}

/// Writes a new object. Dropping the writer without committing discards the data.
#[derive(Debug)]
pub struct ObjectWriter {
    cache: Arc<BlobCache>,
    temp: PathBuf,
    file: Option<File>,
    size: u64,
}

impl ObjectWriter {
    pub(super) fn new(cache: Arc<BlobCache>, size: u64) -> Result<Self, CacheError> {
        let temp = cache.temp_path();
        // Construct `Self` first, so that its `Drop` releases the reserved space if the file cannot
        // be created.
        let mut this = Self { cache, temp, file: None, size };
        let file = File::options().read(true).write(true).create_new(true).open(&this.temp);
        this.file = Some(file.map_err(CacheError::io("create", &this.temp))?);
        Ok(this)
    }

    /// Appends bytes that the caller has verified.
    pub fn write(&mut self, data: &[u8]) -> Result<(), CacheError> {
        let file = self.file.as_mut().expect("the file is open until commit");
        file.write_all(data).map_err(CacheError::io("write", &self.temp))
    }

    /// Appends several buffers that the caller has verified.
    pub(crate) fn write_slices(&mut self, data: &[Bytes]) -> Result<(), CacheError> {
        let file = self.file.as_mut().expect("the file is open until commit");
        crate::files::write_slices(file, data).map_err(CacheError::io("write", &self.temp))
    }

    pub(crate) fn file(&self) -> Option<&std::fs::File> {
        self.file.as_ref().map(File::file)
    }

    /// Adds the written data to the cache as the object that consists of `chunks`.
    pub fn commit(mut self, chunks: &[ChunkRef]) -> Result<(), CacheError> {
        self.file = None;
        self.cache.insert(&mut self.cache.lock(), &self.temp, chunks, self.size)
    }
}

impl Drop for ObjectWriter {
    fn drop(&mut self) {
        self.cache.lock().release_reservation(self.size);
        let _ = fs::remove_file(&self.temp);
    }
}
