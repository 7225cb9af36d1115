//! The agent's on-disk cache of file contents, with LRU eviction. Objects are pinned while in use
//! and verified on every copy. Workspaces can also [share](SharedFiles) them.
//!
//! An object is one file's content, stored as a separate file so that it can be reflinked
//! (copy-on-write) into a workspace. A single-chunk object is named by its chunk's digest. A larger
//! object is named after its [`ContentRef`]. Its chunk list is stored next to it, and not in memory,
//! so that a new version of the file can reuse the old chunks.
//!
//! Nothing is fsynced: an object torn by a crash fails verification and is fetched again.

mod copies;
mod erase;
mod layouts;
mod object;
mod shared;
mod snapshots;
mod state;
mod trees;
mod writer;

pub(crate) use layouts::PlacedLayout;
pub use object::PinnedObject;
pub use shared::{CacheTempDir, SharedFiles};
pub use snapshots::SnapshotCopy;
pub use state::CacheUsage;
pub use trees::LARGE_TREE_BYTES_MIN;
pub use writer::ObjectWriter;
pub(crate) use writer::UploadCopy;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use fs_err as fs;
use runyard_types::Digest;

use crate::chunk::{Chunk, ChunkRef};
use crate::tree::{ContentRef, decode_refs, encode_refs};
use state::BlobCacheState;

/// Prefetches and uploads displace no object that was used this recently, since the next task may need it.
pub const RECENT_USE_MS: u64 = 10 * 60_000;

/// An error from the blob cache.
#[derive(Debug, thiserror::Error)]
pub enum CacheError {
    /// A file system operation failed.
    #[error("cannot {operation} {path} in the blob cache")]
    Io {
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// An object failed verification and was removed from the cache.
    #[error("cached chunk {0} was corrupt and has been removed")]
    Corrupt(Digest),
}

impl CacheError {
    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { operation, path, source }
    }
}

/// An on-disk LRU cache of file contents. Its methods block.
#[derive(Debug)]
pub struct BlobCache {
    pub(crate) dir: PathBuf,
    state: Mutex<BlobCacheState>,
    /// Signals that a writer has released its partial object.
    partial_released: Condvar,
    /// The bytes that open writers have on the disk.
    writing_bytes: AtomicU64,
    /// The disk's free bytes at the last [`Self::trim`].
    free_bytes: AtomicU64,
    /// These three may be locked while `state` is, but not the other way round.
    trees: Mutex<BTreeMap<Digest, trees::TreeSample>>,
    layouts: Mutex<Vec<layouts::IdleLayout>>,
    copies: Mutex<Vec<copies::FileCopy>>,
    /// The idle copies of code snapshots, with the times at which their workers ended.
    snapshots: Mutex<Vec<(Instant, SnapshotCopy)>>,
    /// Set once a probe has shown that the cache's file system has no reflinks.
    pub(crate) lacks_reflinks: AtomicBool,
    /// Set if no stage has permission to write the objects.
    is_write_protected: AtomicBool,
}

/// Returns the ID of the object that consists of `chunks`.
pub fn object_id(chunks: &[ChunkRef]) -> Digest {
    let content = ContentRef::from_chunks(chunks, &mut Vec::new());
    content.map_or_else(|_| list_id(chunks), |content| content_id(&content))
}

/// Returns the ID of the object with `content`.
pub(crate) fn content_id(content: &ContentRef) -> Digest {
    let ContentRef { size, list_levels, id } = *content;
    if list_levels == 0 {
        return id;
    }
    // Key derivation keeps these IDs apart from the digests of chunks, whose bytes a stage can choose.
    let fields = [id.as_bytes().as_slice(), &size.to_le_bytes(), &[list_levels]].concat();
    Digest::from_bytes(blake3::derive_key("runyard cached object", &fields))
}

/// Returns the ID that an object of several chunks had up to release 0.3.0.
fn list_id(chunks: &[ChunkRef]) -> Digest {
    Digest::of(&[b"object ".as_slice(), &encode_refs(chunks)].concat())
}

impl BlobCache {
    /// Opens or creates the cache in `dir`, limited to `limit_bytes`.
    pub fn open(dir: &Path, limit_bytes: u64) -> Result<Arc<Self>, CacheError> {
        Self::open_untrimmed(dir, Some(limit_bytes)).inspect(|cache| cache.trim())
    }

    /// Like [`Self::open`], but evicts nothing yet, so that the objects in use can be pinned first.
    /// Without `limit_bytes`, the cache takes at most half of the space that other files leave on its disk.
    pub fn open_untrimmed(dir: &Path, limit_bytes: Option<u64>) -> Result<Arc<Self>, CacheError> {
        let temp = dir.join("tmp");
        // Remove the unfinished files of an earlier process.
        match fs::remove_dir_all(&temp) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(CacheError::io("clear", &temp)(error));
            }
            _ => {}
        }

        let objects = dir.join("objects");
        for dir in [&temp, &objects, &dir.join(trees::TREES_DIR)] {
            fs::create_dir_all(dir).map_err(CacheError::io("create", dir))?;
        }

        let cache = Self {
            dir: dir.to_owned(),
            state: Mutex::new(BlobCacheState::new(limit_bytes)),
            partial_released: Condvar::new(),
            writing_bytes: AtomicU64::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
            trees: Mutex::default(),
            layouts: Mutex::default(),
            copies: Mutex::default(),
            snapshots: Mutex::default(),
            lacks_reflinks: AtomicBool::new(false),
            is_write_protected: AtomicBool::new(false),
        };
        cache.load(&objects)?;
        cache.load_trees();
        Ok(Arc::new(cache))
    }

    /// Measures the disk, and evicts objects until the cache is within its limit.
    pub fn trim(&self) {
        self.evict_snapshots(snapshots::IDLE_TIME_MAX);
        let mut state = self.lock();
        let (free_bytes, free_inodes) = self.free_space();
        self.free_bytes.store(free_bytes, Ordering::Relaxed);
        state.set_free_space(
            free_bytes.saturating_add(self.writing_bytes.load(Ordering::Relaxed)),
            free_inodes,
        );
        let evicted = state.evict_to_fit();
        let evicted_files = self.move_evicted_to_temp(&state, evicted);
        drop(state);
        unlink(evicted_files);
        self.update_trees([]);
    }

    /// Makes space for `bytes` that no task needs yet, from objects last used before `used_before_ms`.
    /// Returns `false`, and evicts nothing, if they would exceed the limit or half of the free disk.
    pub(crate) fn make_space(&self, bytes: u64, used_before_ms: u64) -> bool {
        let (free_bytes, _) = self.free_space();
        let lacking_bytes =
            self.lock().excess_bytes(bytes).max(bytes.saturating_mul(2).saturating_sub(free_bytes));
        let keep_bytes = self.bytes().saturating_sub(lacking_bytes);
        let frees_enough =
            |dry_run| self.prune(used_before_ms, keep_bytes, dry_run).1 >= lacking_bytes;
        lacking_bytes == 0 || frees_enough(true) && frees_enough(false)
    }

    /// Returns whether open writers hold more of the disk than is free. They cannot be evicted, so those
    /// that no task waits for must then stop.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.writing_bytes.load(Ordering::Relaxed) > self.free_bytes.load(Ordering::Relaxed)
    }

    /// Returns the disk's free bytes and inodes, each `u64::MAX` if it is unknown.
    fn free_space(&self) -> (u64, u64) {
        rustix::fs::statvfs(&self.dir).map_or((u64::MAX, u64::MAX), |disk| {
            let inodes = if disk.f_files == 0 { u64::MAX } else { disk.f_favail };
            (disk.f_bavail.saturating_mul(disk.f_frsize), inodes)
        })
    }

    fn load(&self, objects: &Path) -> Result<(), CacheError> {
        for shard in fs::read_dir(objects).map_err(CacheError::io("list", objects))? {
            let shard = shard.map_err(CacheError::io("list", objects))?.path();
            for file in fs::read_dir(&shard).map_err(CacheError::io("list", &shard))? {
                let file = file.map_err(CacheError::io("list", &shard))?;
                let name = file.file_name();
                let Ok(id) = Digest::parse(&name.to_string_lossy()) else { continue };
                let Ok(meta) = file.metadata() else { continue };

                let mtime =
                    meta.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                let used_ms =
                    mtime.map_or(0, |mtime| u64::try_from(mtime.as_millis()).unwrap_or(0));
                let mut list = self.read_list(&id);
                let id =
                    list.as_ref().and_then(|list| self.rename_old_object(&id, list)).unwrap_or(id);
                // A partial object lacks some of its chunks, so it offers none to other files.
                if let Some(list) = &mut list
                    && list.iter().map(|chunk| u64::from(chunk.len)).sum::<u64>() != meta.len()
                {
                    list.clear();
                }
                self.lock().add(id, meta.len(), used_ms, list.as_deref());
            }
        }
        Ok(())
    }

    /// Gives an object of release 0.3.0 its present ID.
    fn rename_old_object(&self, old_id: &Digest, chunks: &[ChunkRef]) -> Option<Digest> {
        let id = (list_id(chunks) == *old_id).then(|| object_id(chunks))?;
        self.write_list(&id, chunks).ok()?;
        fs::rename(self.object_path(old_id), self.object_path(&id)).ok()?;
        unlink([self.list_path(old_id)]);
        Some(id)
    }

    fn lock(&self) -> MutexGuard<'_, BlobCacheState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the total size of all objects in bytes.
    pub fn bytes(&self) -> u64 {
        self.lock().bytes()
    }

    /// Returns the current limit in bytes.
    pub fn limit(&self) -> u64 {
        self.lock().limit()
    }

    /// Returns the size in bytes of the objects that can be evicted, now or once they are written.
    pub fn idle_bytes(&self) -> u64 {
        let copied_bytes: u64 = self.copies().iter().map(|copy| copy.bytes).sum();
        self.lock().idle_bytes() + copied_bytes + self.writing_bytes.load(Ordering::Relaxed)
    }

    /// Returns the disk space that a download of the uncached `content` still needs.
    pub(crate) fn missing_bytes(&self, content: &ContentRef) -> u64 {
        content.size - self.partial_bytes(&content_id(content), content.size)
    }

    /// Pins the object that consists of `chunks`, protecting it from eviction. Returns `None` if it
    /// is not cached.
    pub fn pin(self: &Arc<Self>, chunks: &[ChunkRef]) -> Option<PinnedObject> {
        self.pin_object(&object_id(chunks))
    }

    pub(crate) fn pin_object(self: &Arc<Self>, id: &Digest) -> Option<PinnedObject> {
        self.lock().pin(id)?;
        Some(PinnedObject::new(self.clone(), *id))
    }

    /// Pins the objects that resemble a file of `chunks`. Returns the object and the offset of each chunk
    /// that they have, by its digest.
    pub(crate) fn pin_similar(
        self: &Arc<Self>,
        chunks: &[ChunkRef],
    ) -> HashMap<Digest, (Arc<PinnedObject>, u64)> {
        let similar: HashSet<Digest> =
            chunks.iter().filter_map(|it| self.lock().find_chunk(it)).collect();
        let mut found = HashMap::new();
        if similar.is_empty() {
            return found;
        }

        let wanted: HashSet<&Digest> = chunks.iter().map(|chunk| &chunk.id).collect();
        for id in similar {
            let Some(pinned) = self.pin_object(&id).map(Arc::new) else { continue };
            let mut offset = 0;
            // An object without a list is its only chunk.
            for chunk in self.read_list(&id).unwrap_or_else(|| vec![ChunkRef { id, len: 0 }]) {
                if wanted.contains(&chunk.id) {
                    found.insert(chunk.id, (pinned.clone(), offset));
                }
                offset += u64::from(chunk.len);
            }
        }
        found
    }

    /// Returns a chunk's verified bytes if the chunk is cached as a separate object.
    pub fn get(self: &Arc<Self>, id: &Digest) -> Option<Bytes> {
        let pinned = self.pin_object(id)?;
        let data = pinned.read_whole().ok().filter(|data| Digest::of(data) == *id);
        if data.is_none() {
            self.drop_object(id);
        }
        data
    }

    /// Caches a single chunk as an object, if there is space.
    pub fn put(self: &Arc<Self>, chunk: &Chunk) -> Result<(), CacheError> {
        let Some(mut writer) = self.writer(chunk.data.len() as u64)? else { return Ok(()) };
        writer.write(&chunk.data)?;
        writer.commit(&[chunk.reference()])
    }

    /// Evicts unpinned objects last used before `used_before_ms` (UTC ms), least recently used
    /// first, until at most `max_bytes` bytes remain. With `dry_run`, evicts nothing. Returns the
    /// usage before pruning and the number of bytes that were or would be freed.
    pub fn prune(&self, used_before_ms: u64, max_bytes: u64, dry_run: bool) -> (CacheUsage, u64) {
        let mut state = self.lock();
        let (usage, evicted) = state.plan_prune(used_before_ms, max_bytes);
        let freed_bytes = state.bytes_of(&evicted);
        if dry_run {
            return (usage, freed_bytes);
        }

        evicted.iter().for_each(|id| state.forget(id));
        let evicted_files = self.move_evicted_to_temp(&state, evicted);
        drop(state);
        unlink(evicted_files);
        self.evict_snapshots(Duration::ZERO);
        (usage, freed_bytes)
    }

    /// Removes an object that was found to be corrupt or missing.
    pub(crate) fn drop_object(&self, id: &Digest) {
        let mut state = self.lock();
        if !state.has(id) {
            return;
        }
        tracing::warn!(object = %id, "removed corrupt or missing object from the blob cache");
        state.forget(id);
        let evicted_files = self.move_evicted_to_temp(&state, vec![*id]);
        drop(state);
        unlink(evicted_files);
    }

    /// Moves the files of evicted objects to the temporary directory and returns their new paths.
    ///
    /// The caller holds the state lock, because another thread could otherwise commit the same
    /// object concurrently and lose its file. Unlinking a large file is slow, so the caller does
    /// that after releasing the lock.
    fn move_evicted_to_temp(
        &self,
        state: &MutexGuard<'_, BlobCacheState>,
        evicted: Vec<Digest>,
    ) -> Vec<PathBuf> {
        let mut evicted_files = self.evict_layouts(&evicted);
        evicted_files.extend(self.evict_copies(state));
        for id in evicted {
            let (path, temp) = (self.object_path(&id), self.temp_path());
            match fs::rename(&path, &temp) {
                Ok(()) => evicted_files.push(temp),
                // A file that cannot be removed is found and counted when the cache is next opened.
                Err(_) => drop(fs::remove_file(&path)),
            }
            let _ = fs::remove_file(self.list_path(&id));
        }
        evicted_files
    }

    /// Creates the directory of the object `id`, and its list file if it needs one.
    fn write_list(&self, id: &Digest, chunks: &[ChunkRef]) -> Result<(), CacheError> {
        let path = self.list_path(id);
        let shard = path.parent().expect("an object path has a shard directory");
        if !shard.is_dir() {
            fs::create_dir_all(shard).map_err(CacheError::io("create", shard))?;
        }
        if chunks.len() > 1 {
            fs::write(&path, encode_refs(chunks)).map_err(CacheError::io("write", &path))?;
        }
        Ok(())
    }

    fn read_list(&self, id: &Digest) -> Option<Vec<ChunkRef>> {
        decode_refs(&fs::read(self.list_path(id)).ok()?.into())
    }

    pub(crate) fn temp_dir(&self) -> PathBuf {
        self.dir.join("tmp")
    }

    /// Returns a unique temporary path. Leftover files are removed when the cache is next opened.
    fn temp_path(&self) -> PathBuf {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        self.temp_dir().join(NEXT.fetch_add(1, Ordering::Relaxed).to_string())
    }

    fn object_path(&self, id: &Digest) -> PathBuf {
        let name = blake3::Hash::from_bytes(*id.as_bytes()).to_hex();
        self.dir.join(format!("objects/{}/{name}", &name[..2]))
    }

    fn list_path(&self, id: &Digest) -> PathBuf {
        self.object_path(id).with_extension("list")
    }
}

/// Removes files and directories.
fn unlink(paths: impl IntoIterator<Item = PathBuf>) {
    for path in paths {
        let _ = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
    }
}

#[cfg(test)]
mod tests;
