//! Writes new objects.
//!
//! A large download goes to a *partial* object, whose ID derives from that of the whole one. If the
//! download or the process ends early, it remains as an idle object that the next download continues.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use fs_err::{self as fs, File};
use runyard_types::Digest;

use super::state::{BlobCacheState, ObjectTimes};
use super::{BlobCache, CacheError, PinnedObject, object_id, unlink};
use crate::chunk::{Chunk, ChunkRef};

/// A smaller file is downloaded again from its beginning.
const PARTIAL_BYTES_MIN: u64 = 4 << 20;
/// How long a cancelled download may take to release its partial object.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

fn partial_id(id: &Digest) -> Digest {
    Digest::from_bytes(blake3::derive_key("runyard partial object", id.as_bytes()))
}

impl BlobCache {
    /// Starts writing an object of `size` bytes, evicting others as needed. Returns `None` if the
    /// object is larger than half the cache or too much of the cache is pinned.
    pub fn writer(self: &Arc<Self>, size: u64) -> Result<Option<ObjectWriter>, CacheError> {
        self.open_writer(size, /* partial */ None, &[])
    }

    /// Starts or continues writing the object `id`. With `is_limited`, it returns `None` like
    /// [`Self::writer`]; otherwise the caller has made space.
    pub(crate) fn download_writer(
        self: &Arc<Self>,
        id: &Digest,
        chunks: &[ChunkRef],
        is_limited: bool,
    ) -> Result<Option<ObjectWriter>, CacheError> {
        let size: u64 = chunks.iter().map(|chunk| u64::from(chunk.len)).sum();
        let partial = (size >= PARTIAL_BYTES_MIN).then(|| partial_id(id));
        self.open_writer(if is_limited { size } else { 0 }, partial, chunks)
    }

    /// Returns how much of the object `id`, of `size` bytes, an interrupted download has left. That
    /// counts as a use.
    pub(crate) fn partial_bytes(&self, id: &Digest, size: u64) -> u64 {
        if size < PARTIAL_BYTES_MIN {
            return 0;
        }
        let partial = partial_id(id);
        let is_open = |state: &mut BlobCacheState| state.open_partials.contains(&partial);
        drop(self.partial_released.wait_timeout_while(self.lock(), RELEASE_TIMEOUT, is_open));
        self.lock().touch(&partial).unwrap_or(0).min(size)
    }

    fn open_writer(
        self: &Arc<Self>,
        reserved_bytes: u64,
        partial: Option<Digest>,
        chunks: &[ChunkRef],
    ) -> Result<Option<ObjectWriter>, CacheError> {
        let mut state = self.lock();
        if reserved_bytes > 0 && !state.reserve(reserved_bytes) {
            return Ok(None);
        }
        let partial = partial.filter(|id| state.open_partials.insert(*id));
        if let Some(id) = &partial {
            state.forget(id);
        }
        let evicted = if reserved_bytes > 0 { state.evict_to_fit() } else { Vec::new() };
        let evicted_files = self.move_evicted_to_temp(&state, evicted);
        drop(state);
        unlink(evicted_files);

        // From here on, dropping the writer undoes the reservation.
        let path = partial.map_or_else(|| self.temp_path(), |id| self.object_path(&id));
        let mut writer =
            ObjectWriter { cache: self.clone(), path, file: None, reserved_bytes, len: 0, partial };
        if let Some(id) = &partial {
            // Erasure finds the object by its list.
            self.write_list(id, chunks)?;
        }
        let file = File::options().read(true).append(true).create(true).open(&writer.path);
        let file = file.map_err(CacheError::io("create", &writer.path))?;
        if partial.is_some() {
            writer.set_len(file.metadata().map_err(CacheError::io("read", &writer.path))?.len());
        }
        writer.file = Some(file);
        Ok(Some(writer))
    }
}

/// Copies a file into the cache from the very chunks that an upload has hashed, so that no change to
/// the file can reach the cache. It gives up after an error, or when the disk runs short.
#[derive(Debug)]
pub(crate) struct UploadCopy {
    writer: Option<ObjectWriter>,
    chunks: Vec<ChunkRef>,
    /// A cached object that starts with `chunks`, and its list. Nothing is written while there is one,
    /// because an output is often the last checkpoint.
    equal: Option<(PinnedObject, Vec<ChunkRef>)>,
}

impl UploadCopy {
    /// The caller has made space in `cache`.
    pub(crate) fn new(cache: Option<&Arc<BlobCache>>) -> Self {
        let writer =
            cache.and_then(|cache| cache.open_writer(/* reserved_bytes */ 0, None, &[]).ok()?);
        Self { writer, chunks: Vec::new(), equal: None }
    }

    pub(crate) fn push(&mut self, chunk: &Chunk) {
        let Some(ObjectWriter { cache, .. }) = &self.writer else { return };
        let reference = chunk.reference();
        if self.chunks.is_empty() {
            let id = cache.lock().find_chunk(&reference);
            self.equal = id.and_then(|id| cache.pin_object(&id).zip(cache.read_list(&id)));
        }

        let position = self.chunks.len();
        if self.equal.as_ref().is_none_or(|(_, list)| list.get(position) != Some(&reference)) {
            self.write_equal_start();
            self.write(Some(chunk.data.clone()));
        }
        self.chunks.push(reference);
    }

    /// Writes the chunks that were skipped, once the file turns out to differ from the cached object.
    fn write_equal_start(&mut self) {
        let Some((object, list)) = self.equal.take() else { return };
        let mut offset = 0;
        for chunk in list.iter().take(self.chunks.len()) {
            let data = object.read(offset, chunk.len).ok();
            self.write(data.filter(|data| Digest::of(data) == chunk.id));
            offset += u64::from(chunk.len);
        }
    }

    /// Appends `data`, or gives up.
    fn write(&mut self, data: Option<Bytes>) {
        self.writer.take_if(|writer| {
            writer.cache.is_short_of_space()
                || data.is_none_or(|data| writer.write_slices(&[data]).is_err())
        });
    }

    pub(crate) fn finish(mut self) {
        self.equal.take_if(|(_, list)| *list == self.chunks);
        self.write_equal_start();
        if let Some(writer) = self.writer.filter(|writer| writer.len > 0)
            && let Err(error) = writer.commit(&self.chunks)
        {
            tracing::warn!(%error, "failed to cache uploaded file");
        }
    }
}

/// Writes a new object. Dropping the writer without committing discards the data, unless it is a
/// partial object.
#[derive(Debug)]
pub struct ObjectWriter {
    cache: Arc<BlobCache>,
    path: PathBuf,
    file: Option<File>,
    reserved_bytes: u64,
    len: u64,
    partial: Option<Digest>,
}

impl ObjectWriter {
    /// Appends bytes that the caller has verified.
    pub fn write(&mut self, data: &[u8]) -> Result<(), CacheError> {
        self.write_slices(&[Bytes::copy_from_slice(data)])
    }

    /// Appends several buffers that the caller has verified.
    pub(crate) fn write_slices(&mut self, data: &[Bytes]) -> Result<(), CacheError> {
        let file = self.file.as_mut().expect("a writer's file is open");
        let written = crate::files::write_slices(file, data);
        // After a failure, the disk is probably full, so nothing is kept.
        let bytes: u64 = data.iter().map(|slice| slice.len() as u64).sum();
        self.set_len(if written.is_ok() { self.len + bytes } else { 0 });
        written.map_err(CacheError::io("write", &self.path))
    }

    /// Truncates the data of an earlier download to a whole number of `chunks`, and returns that number.
    /// The caller must [read](Self::read) and verify those chunks.
    pub(crate) fn keep_chunks(&mut self, chunks: &[ChunkRef]) -> Result<usize, CacheError> {
        let (mut count, mut len) = (0, 0);
        while let Some(chunk) = chunks.get(count).filter(|it| len + u64::from(it.len) <= self.len) {
            len += u64::from(chunk.len);
            count += 1;
        }
        if len < self.len {
            self.set_len(len);
            self.file().set_len(len).map_err(CacheError::io("truncate", &self.path))?;
        }
        Ok(count)
    }

    pub(crate) fn read(&self, offset: u64, len: u32) -> Option<Bytes> {
        let mut bytes = vec![0; len as usize];
        self.file().read_exact_at(&mut bytes, offset).ok().map(|()| bytes.into())
    }

    pub(crate) fn file(&self) -> &std::fs::File {
        self.file.as_ref().expect("a writer's file is open").file()
    }

    /// Adds the written data to the cache as the object that consists of `chunks`.
    pub fn commit(self, chunks: &[ChunkRef]) -> Result<(), CacheError> {
        self.commit_as(object_id(chunks), chunks, /* is_shared */ false)
    }

    /// Adds the written data as the object `id`, unless the cache has it: a pinned object must not be
    /// replaced while it is being read.
    pub(super) fn commit_as(
        mut self,
        id: Digest,
        chunks: &[ChunkRef],
        is_shared: bool,
    ) -> Result<(), CacheError> {
        let (cache, size) = (self.cache.clone(), self.len);
        let mut state = cache.lock();
        self.set_len(0);
        state.release_reservation(std::mem::take(&mut self.reserved_bytes));

        if state.touch(&id).is_none() {
            cache.write_list(&id, chunks)?;
            let renamed = fs::rename(&self.path, cache.object_path(&id));
            renamed.map_err(CacheError::io("rename", &self.path))?;
            let used_ms = state.next_use_ms();
            state.add(id, size, used_ms, (chunks.len() > 1).then_some(chunks));
            // The rename has set the change time.
            state.set_verified(&id, self.file().metadata().ok().as_ref().and_then(ObjectTimes::of));
        }
        if is_shared {
            state.share(&id);
        }
        Ok(())
    }

    fn set_len(&mut self, len: u64) {
        self.cache.writing_bytes.fetch_add(len.wrapping_sub(self.len), Ordering::Relaxed);
        self.len = len;
    }
}

impl Drop for ObjectWriter {
    fn drop(&mut self) {
        let len = self.len;
        self.set_len(0);
        let kept = self.partial.filter(|_| len > 0);
        if kept.is_none() {
            let _ = fs::remove_file(&self.path);
            let _ = self.partial.map(|id| fs::remove_file(self.cache.list_path(&id)));
        }

        let mut state = self.cache.lock();
        state.release_reservation(self.reserved_bytes);
        if let Some(id) = kept {
            let used_ms = state.next_use_ms();
            state.add(id, len, used_ms, Some(&[]));
        }
        if let Some(id) = &self.partial {
            state.open_partials.remove(id);
            self.cache.partial_released.notify_all();
        }
    }
}
