//! Reads a single cached object.
//!
//! An *object* is a file of concatenated chunks. If it has several, its *list* file names them.

use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use fs_err::{self as fs, File};
use runyard_types::Digest;

use super::state::ObjectTimes;
use super::{BlobCache, CacheError, object_id};
use crate::chunk::ChunkRef;
use crate::tree::ContentRef;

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
    /// reflink if `try_reflink` is set. `on_bytes` gets the size of each finished chunk.
    ///
    /// On error the caller must remove the file, so that no unverified data remains. An unreadable
    /// object is removed from the cache so that it is fetched again.
    pub(crate) fn copy_to(
        &self,
        chunks: &[ChunkRef],
        dest: &std::fs::File,
        try_reflink: bool,
        on_bytes: &dyn Fn(u64),
    ) -> Result<(), CacheError> {
        let object = self.open().inspect_err(|_| self.cache.drop_object(&self.id))?;
        let path = self.cache.object_path(&self.id);
        let times = object.metadata().ok().as_ref().and_then(ObjectTimes::of);
        let is_reflinked = try_reflink && crate::files::reflink_file(object.file(), dest).is_ok();

        // After a reflink, verify the destination: those are the bytes that the stage will see.
        let source = if is_reflinked { dest } else { object.file() };
        self.read_verified(source, chunks, |data, offset| {
            on_bytes(data.len() as u64);
            if is_reflinked {
                return Ok(());
            }
            dest.write_all_at(data, offset).map_err(CacheError::io("copy", &path))
        })?;

        // Opening the object has changed its times, so the next workspace would read it once more.
        self.cache.lock().set_verified(&self.id, times);
        Ok(())
    }

    /// Verifies that the object has `content`, and returns its times from before that.
    pub(super) fn verify(
        &self,
        content: &ContentRef,
        on_bytes: &dyn Fn(u64),
    ) -> Option<ObjectTimes> {
        let chunks = match content.list_levels {
            0 => vec![ChunkRef { id: content.id, len: content.size.try_into().ok()? }],
            _ => self.cache.read_list(&self.id).filter(|list| object_id(list) == self.id)?,
        };
        let object = self.open().ok()?;
        let times = ObjectTimes::of(&object.metadata().ok()?)?;
        let verified = self.read_verified(object.file(), &chunks, |data, _| {
            on_bytes(data.len() as u64);
            Ok(())
        });
        verified.ok().map(|()| times)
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
    pub(crate) fn discard(&self) {
        self.cache.drop_object(&self.id);
    }
}

impl Drop for PinnedObject {
    fn drop(&mut self) {
        self.cache.lock().unpin(&self.id);
    }
}
