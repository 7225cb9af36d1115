//! The agent's on-disk cache of file contents, with LRU eviction. Objects are pinned while in use
//! and verified on every read. Workspaces can also [share](SharedFiles) them.
//!
//! An object is one file's content, stored as a separate file so that it can be reflinked
//! (copy-on-write) into a workspace. A single-chunk object is named by its chunk's digest. A larger
//! object is named by a digest of its chunk list, which is stored next to it so that a new version
//! of the file can reuse the old chunks.
//!
//! Nothing is fsynced: an object torn by a crash fails verification and is fetched again.

mod erase;
mod object;
mod shared;
mod state;

pub use object::{ObjectWriter, PinnedObject};
pub use shared::{CacheTempDir, SharedFiles};
pub use state::CacheUsage;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use fs_err as fs;
use runyard_types::Digest;

use crate::chunk::{Chunk, ChunkRef};
use crate::tree::{decode_refs, encode_refs};
use state::BlobCacheState;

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
    dir: PathBuf,
    state: Mutex<BlobCacheState>,
    /// Set once a probe has shown that the cache's file system has no reflinks.
    pub(crate) lacks_reflinks: AtomicBool,
}

/// Returns the ID of the object that consists of `chunks`.
pub fn object_id(chunks: &[ChunkRef]) -> Digest {
    match chunks {
        [chunk] => chunk.id,
        // The prefix avoids a collision with the chunk list itself, which is a chunk of the tree
        // and may also be cached.
        _ => Digest::of(&[b"object ".as_slice(), &encode_refs(chunks)].concat()),
    }
}

impl BlobCache {
    /// Opens or creates the cache in `dir`, limited to `limit_bytes`.
    pub fn open(dir: &Path, limit_bytes: u64) -> Result<Arc<Self>, CacheError> {
        Self::open_untrimmed(dir, limit_bytes).inspect(|cache| cache.trim())
    }

    /// Like [`Self::open`], but evicts nothing yet, so that the objects in use can be pinned first.
    pub fn open_untrimmed(dir: &Path, limit_bytes: u64) -> Result<Arc<Self>, CacheError> {
        let temp = dir.join("tmp");
        // Remove the unfinished files of an earlier process.
        match fs::remove_dir_all(&temp) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(CacheError::io("clear", &temp)(error));
            }
            _ => {}
        }

        let objects = dir.join("objects");
        for dir in [&temp, &objects] {
            fs::create_dir_all(dir).map_err(CacheError::io("create", dir))?;
        }

        let cache = Self {
            dir: dir.to_owned(),
            state: Mutex::new(BlobCacheState::new(limit_bytes)),
            lacks_reflinks: AtomicBool::new(false),
        };
        cache.load(&objects)?;
        Ok(Arc::new(cache))
    }

    /// Evicts objects until the cache is within its limit.
    pub fn trim(&self) {
        let mut state = self.lock();
        let evicted = state.evict_to_fit(/* extra_bytes */ 0);
        let evicted_files = self.move_evicted_to_temp(&state, evicted);
        drop(state);
        unlink(evicted_files);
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
                let list = fs::read(self.list_path(&id)).ok();
                let list = list.and_then(|bytes| decode_refs(&Bytes::from(bytes)));
                self.lock().add(id, meta.len(), used_ms, list.as_deref());
            }
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, BlobCacheState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the total size of all objects in bytes.
    pub fn bytes(&self) -> u64 {
        self.lock().bytes()
    }

    /// Returns the size in bytes of the objects that can be evicted.
    pub fn idle_bytes(&self) -> u64 {
        self.lock().idle_bytes()
    }

    /// Pins the object that consists of `chunks`, protecting it from eviction. Returns `None` if it
    /// is not cached.
    pub fn pin(self: &Arc<Self>, chunks: &[ChunkRef]) -> Option<PinnedObject> {
        let id = object_id(chunks);
        self.lock().pin(&id)?;
        Some(PinnedObject::new(self.clone(), id))
    }

    /// Pins an object that contains `chunk`. Returns the object and the chunk's offset in it.
    pub fn pin_chunk(self: &Arc<Self>, chunk: &ChunkRef) -> Option<(PinnedObject, u64)> {
        let mut state = self.lock();
        let (id, offset) = state.find_chunk(chunk)?;
        state.pin(&id)?;
        drop(state);
        Some((PinnedObject::new(self.clone(), id), offset))
    }

    /// Returns a chunk's verified bytes if the chunk is cached as a separate object.
    pub fn get(self: &Arc<Self>, id: &Digest) -> Option<Bytes> {
        self.lock().pin(id)?;
        let pinned = PinnedObject::new(self.clone(), *id);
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

    /// Starts writing an object of `size` bytes, evicting others as needed. Returns `None` if the
    /// object is larger than half the cache or too much of the cache is pinned.
    pub fn writer(self: &Arc<Self>, size: u64) -> Result<Option<ObjectWriter>, CacheError> {
        let mut state = self.lock();
        let Some(evicted) = state.reserve(size) else { return Ok(None) };
        let evicted_files = self.move_evicted_to_temp(&state, evicted);
        drop(state);
        unlink(evicted_files);
        ObjectWriter::new(self.clone(), size).map(Some)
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
        (usage, freed_bytes)
    }

    /// Removes an object that was found to be corrupt or missing.
    pub(crate) fn drop_object(&self, id: &Digest) {
        tracing::warn!(object = %id, "removed corrupt or missing object from the blob cache");
        let mut state = self.lock();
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
        _state: &MutexGuard<'_, BlobCacheState>,
        evicted: Vec<Digest>,
    ) -> Vec<PathBuf> {
        let mut evicted_files = Vec::with_capacity(evicted.len());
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

    /// Moves the file at `temp` into the cache as the object that consists of `chunks`, unless the
    /// cache has that object. A pinned object must not be replaced while it is being read.
    fn insert(
        &self,
        state: &mut BlobCacheState,
        temp: &Path,
        chunks: &[ChunkRef],
        size: u64,
    ) -> Result<(), CacheError> {
        let id = object_id(chunks);
        if state.has(&id) {
            return Ok(());
        }

        let path = self.object_path(&id);
        let shard = path.parent().expect("an object path has a shard directory");
        if !shard.is_dir() {
            fs::create_dir_all(shard).map_err(CacheError::io("create", shard))?;
        }
        if chunks.len() > 1 {
            let list = self.list_path(&id);
            fs::write(&list, encode_refs(chunks)).map_err(CacheError::io("write", &list))?;
        }
        fs::rename(temp, &path).map_err(CacheError::io("rename", temp))?;

        let used_ms = state.next_use_ms();
        state.add(id, size, used_ms, (chunks.len() > 1).then_some(chunks));
        Ok(())
    }

    /// Returns a unique temporary path. Leftover files are removed when the cache is next opened.
    fn temp_path(&self) -> PathBuf {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        self.dir.join("tmp").join(NEXT.fetch_add(1, Ordering::Relaxed).to_string())
    }

    fn object_path(&self, id: &Digest) -> PathBuf {
        let name = id.to_string();
        self.dir.join("objects").join(&name[..2]).join(name)
    }

    fn list_path(&self, id: &Digest) -> PathBuf {
        self.object_path(id).with_extension("list")
    }
}

fn unlink(evicted_files: Vec<PathBuf>) {
    for path in evicted_files {
        let _ = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::split_into_chunks;
    use crate::testing::noise;

    fn store(cache: &Arc<BlobCache>, seed: u64, len: usize) -> Vec<ChunkRef> {
        let chunks = split_into_chunks(noise(seed, len).into());
        let refs: Vec<ChunkRef> = chunks.iter().map(Chunk::reference).collect();
        if let Some(mut writer) = cache.writer(len as u64).expect("writes") {
            chunks.iter().for_each(|chunk| writer.write(&chunk.data).expect("writes"));
            writer.commit(&refs).expect("commits");
        }
        refs
    }

    #[test]
    fn cache_evicts_least_recently_used_and_keeps_pinned_objects() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        let first = store(&cache, 1, 300_000);
        let second = store(&cache, 2, 300_000);
        let third = store(&cache, 3, 300_000);
        drop(cache.pin(&first).expect("it is here, and used now"));
        let held = cache.pin(&third).expect("it is here");
        let fourth = store(&cache, 4, 400_000);
        assert!(cache.pin(&second).is_none(), "the least recently used went");
        assert!(cache.pin(&first).is_some() && cache.pin(&fourth).is_some());
        assert!(cache.bytes() <= 1_000_000);
        let _more = (cache.pin(&first).expect("here"), cache.pin(&fourth).expect("here"));
        let fifth = store(&cache, 5, 400_000);
        assert!(cache.pin(&fifth).is_none(), "everything is pinned: nothing more fits");
        assert!(store(&cache, 6, 600_000).len() > 1 && cache.bytes() <= 1_000_000);
        drop(held);
        let fifth = store(&cache, 5, 300_000);
        assert!(cache.pin(&fifth).is_some() && cache.pin(&third).is_none());
    }

    #[test]
    fn prune_evicts_old_objects_to_target_size_and_keeps_pinned() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 2_000_000).expect("opens");
        let all: Vec<_> = (1..=4).map(|seed| store(&cache, seed, 300_000)).collect();
        let held = cache.pin(&all[0]).expect("it is here");
        let (usage, would) = cache.prune(u64::MAX, 700_000, true);
        assert_eq!((usage.count, usage.bytes, usage.pinned_bytes), (4, 1_200_000, 300_000));
        assert_eq!((would, cache.bytes()), (600_000, 1_200_000), "nothing went");
        assert_eq!(cache.prune(0, 0, false).1, 0, "nothing is as old as that");
        assert_eq!(cache.prune(u64::MAX, 700_000, false).1, 600_000);
        assert!(cache.pin(&all[1]).is_none() && cache.pin(&all[2]).is_none());
        assert!(cache.pin(&all[3]).is_some(), "the most recently used");
        assert_eq!(cache.prune(u64::MAX, 0, false).1, 300_000);
        assert_eq!(cache.bytes(), 300_000, "what is in use");
        drop(held);
    }

    #[test]
    fn reopened_cache_keeps_lru_order_and_drops_partial_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        let (old, new) = (store(&cache, 1, 300_000), store(&cache, 2, 300_000));
        let mut unfinished = cache.writer(1_000).expect("writes").expect("room");
        unfinished.write(b"half").expect("writes");
        std::mem::forget(unfinished);
        let past = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
        let file = fs::File::options().write(true).open(cache.object_path(&object_id(&old)));
        file.expect("opens").file().set_modified(past).expect("sets");
        let bytes = cache.bytes();
        drop(cache);
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        assert_eq!(cache.bytes(), bytes);
        assert_eq!(fs::read_dir(dir.path().join("tmp")).expect("lists").count(), 0);
        let (pinned, offset) = cache.pin_chunk(&new[1]).expect("its chunks are known");
        assert_eq!(offset, u64::from(new[0].len));
        assert_eq!(Digest::of(&pinned.read(offset, new[1].len).expect("reads")), new[1].id);
        drop((pinned, cache));
        let smaller = BlobCache::open(dir.path(), 400_000).expect("opens");
        assert!(smaller.pin(&old).is_none() && smaller.pin(&new).is_some());
    }

    #[test]
    fn f41_corrupt_cached_chunk_is_dropped_and_never_returned() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        let chunk = Chunk::new(noise(1, 4_000).into());
        cache.put(&chunk).expect("puts");
        assert_eq!(cache.get(&chunk.id), Some(chunk.data.clone()));
        let path = cache.object_path(&chunk.id);
        let mut bytes = fs::read(&path).expect("reads");
        bytes[77] ^= 4;
        fs::write(&path, bytes).expect("writes");
        assert_eq!(cache.get(&chunk.id), None);
        assert!(!path.exists() && cache.bytes() == 0);
    }

    #[test]
    fn cache_entry_with_missing_file_is_dropped_and_can_be_stored_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        let chunks = store(&cache, 1, 300_000);
        let place = |pinned: &PinnedObject| {
            let to = tempfile::tempfile().expect("a file");
            pinned.copy_to(&chunks, &to, false)
        };
        let lose = || fs::remove_file(cache.object_path(&object_id(&chunks))).expect("removes");
        lose();
        assert!(place(&cache.pin(&chunks).expect("believed to be here")).is_err());
        assert!(cache.pin(&chunks).is_none() && cache.bytes() == 0, "no longer believed");
        store(&cache, 1, 300_000);
        place(&cache.pin(&chunks).expect("here")).expect("is whole");
        lose();
        let (pinned, offset) = cache.pin_chunk(&chunks[1]).expect("believed to be here");
        assert!(pinned.read(offset, chunks[1].len).is_err());
        pinned.discard();
        assert!(cache.pin(&chunks).is_none());
    }

    #[test]
    fn full_destination_disk_does_not_evict_cached_object() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        let chunks = store(&cache, 1, 300_000);
        let full = fs::File::options().write(true).open("/dev/full").expect("opens");
        let pinned = cache.pin(&chunks).expect("here");
        assert!(pinned.copy_to(&chunks, full.file(), false).is_err());
        assert!(cache.pin(&chunks).is_some());
    }

    #[test]
    fn concurrent_eviction_and_rewrite_keeps_object_file() {
        let dir = tempfile::tempdir().expect("a directory");
        // Only three of the eight chunks fit, so each is constantly evicted and rewritten.
        let cache = BlobCache::open(dir.path(), 31_000).expect("opens");
        let chunks: Vec<Chunk> = (0..8).map(|n| Chunk::new(noise(n, 10_000).into())).collect();
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let (cache, chunks) = (&cache, &chunks);
                scope.spawn(move || {
                    for n in 0..400 {
                        let chunk = &chunks[(n * (thread + 1) + thread) % chunks.len()];
                        cache.put(chunk).expect("puts");
                        let here = cache.pin(&[chunk.reference()]);
                        if let Some(pinned) = here {
                            let data = pinned.read_whole().expect("what is believed is here");
                            assert_eq!(data, chunk.data);
                        }
                    }
                });
            }
        });
        assert_eq!(fs::read_dir(dir.path().join("tmp")).expect("lists").count(), 0);
    }
}
