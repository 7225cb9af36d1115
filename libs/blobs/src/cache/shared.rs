//! Cached objects that workspaces use in place of copies of their own.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use fs_err as fs;
use runyard_types::Digest;

use super::{BlobCache, CacheError, object_id, unlink};
use crate::files::{PlaceholderLayer, reflink_file};
use crate::tree::TreeFile;

const DIGEST_BYTES: usize = 32;

/// The objects that one workspace shares with the cache. Until this is dropped, they are not evicted,
/// and do not count towards the cache's limit. Its methods block, and so does dropping it.
///
/// An object is verified when the first workspace takes it, and not again while any has it.
#[derive(Debug)]
pub struct SharedFiles {
    cache: Arc<BlobCache>,
    ids: Mutex<HashSet<Digest>>,
}

impl SharedFiles {
    pub fn new(cache: Arc<BlobCache>) -> Self {
        Self { cache, ids: Mutex::default() }
    }

    /// Takes the objects again that [`Self::save`] listed in `list`, if it exists.
    pub fn load(cache: Arc<BlobCache>, list: &Path) -> Self {
        let shared = Self::new(cache);
        let saved = fs::read(list).unwrap_or_default();
        for id in saved.chunks(DIGEST_BYTES).filter_map(|id| Digest::from_slice(id).ok()) {
            // The host may have crashed since.
            shared.take(id, /* is_verified */ false);
        }
        shared
    }

    /// Lists the objects in a file, for the next process.
    pub fn save(&self, list: &Path) -> io::Result<()> {
        let ids: Vec<u8> = self.ids().iter().flat_map(|id| id.as_bytes()).copied().collect();
        fs::write(list, ids)
    }

    pub(crate) fn cache(&self) -> &BlobCache {
        &self.cache
    }

    /// Takes the object with the content of `file`. Returns `false` unless it is cached and intact.
    pub(crate) fn take_cached(&self, file: &TreeFile) -> bool {
        let Some(pinned) = self.cache.pin(&file.chunks) else { return false };
        let id = object_id(&file.chunks);
        let is_verified = self.cache.lock().is_verified(&id);
        (is_verified || pinned.verify(&file.chunks).is_ok()) && self.take(id, true)
    }

    /// Moves a verified download of `file` from `temp` into the cache, and takes it.
    pub(crate) fn take_downloaded(&self, file: &TreeFile, temp: &Path) -> Result<(), CacheError> {
        let id = object_id(&file.chunks);
        let mut ids = self.ids();
        let mut state = self.cache.lock();
        // If another download came first, its object is as new as this one.
        self.cache.insert(&mut state, temp, &file.chunks, file.size)?;
        if ids.insert(id) {
            state.share(&id, /* is_verified */ true);
        }
        Ok(())
    }

    fn take(&self, id: Digest, is_verified: bool) -> bool {
        let mut ids = self.ids();
        ids.contains(&id) || self.cache.lock().share(&id, is_verified).is_some() && ids.insert(id)
    }

    /// Gives the empty file `dest` the content of `file`, which has been taken: as a placeholder of
    /// `layer`, or without one as a reflink.
    pub(crate) fn place(
        &self,
        file: &TreeFile,
        mut dest: &std::fs::File,
        layer: Option<&PlaceholderLayer>,
    ) -> io::Result<()> {
        let object = self.cache.object_path(&object_id(&file.chunks));
        let is_shared = match layer.map(|layer| layer.attach(dest, &object, file.size)) {
            // Thousands of files are equal, which in practice are small ones.
            Some(Err(error)) if error.kind() == ErrorKind::TooManyLinks => false,
            Some(attached) => attached.map(|()| true)?,
            None => reflink_file(fs::File::open(&object)?.file(), dest).is_ok(),
        };
        if !is_shared {
            io::copy(&mut fs::File::open(&object)?, &mut dest)?;
        }
        Ok(())
    }

    fn ids(&self) -> MutexGuard<'_, HashSet<Digest>> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SharedFiles {
    fn drop(&mut self) {
        let ids = std::mem::take(&mut *self.ids());
        if ids.is_empty() {
            return;
        }

        let mut state = self.cache.lock();
        let evicted = ids.into_iter().filter(|id| state.unshare(id)).collect();
        let evicted_files = self.cache.move_evicted_to_temp(&state, evicted);
        drop(state);
        unlink(evicted_files);
        self.cache.trim();
    }
}

/// A directory on the cache's file system, which is removed on drop.
#[derive(Debug)]
pub struct CacheTempDir(PathBuf);

impl CacheTempDir {
    pub fn new(cache: &BlobCache) -> Result<Self, CacheError> {
        let path = cache.temp_path();
        fs::create_dir(&path).map_err(CacheError::io("create", &path))?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for CacheTempDir {
    fn drop(&mut self) {
        // Whatever remains is removed when the cache is next opened.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::Chunk;
    use crate::testing::noise;
    use crate::tree::RelPath;

    const LIMIT: u64 = 10_000;

    /// Downloads a file of `len` bytes for `shared`.
    fn download(shared: &SharedFiles, seed: u64, len: usize) -> TreeFile {
        let chunk = Chunk::new(noise(seed, len).into());
        let temp = CacheTempDir::new(shared.cache()).expect("creates");
        fs::write(temp.path().join("file"), &chunk.data).expect("writes");
        let path = RelPath::parse("file").expect("a path");
        let chunks = vec![chunk.reference()];
        let file = TreeFile { path, executable: false, size: len as u64, chunks };
        shared.take_downloaded(&file, &temp.path().join("file")).expect("takes");
        file
    }

    #[test]
    fn shared_objects_may_exceed_the_limit_and_stay_until_the_last_user_ends() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let [first, second] = [(); 2].map(|()| SharedFiles::new(cache.clone()));
        let large = download(&first, 1, 30_000);
        assert!(second.take_cached(&large));
        let code = Chunk::new(noise(2, 4_000).into());
        cache.put(&code).expect("puts");
        assert_eq!((cache.bytes(), cache.idle_bytes()), (34_000, 4_000));

        drop(first);
        assert_eq!(cache.prune(u64::MAX, 0, /* dry_run */ true).1, 4_000);
        drop(second);
        assert_eq!(cache.bytes(), 4_000, "it displaces nothing");
    }

    #[test]
    fn next_process_keeps_shared_objects_but_verifies_them_for_a_new_user() {
        let dir = tempfile::tempdir().expect("a directory");
        let (cache_dir, list) = (dir.path().join("cache"), dir.path().join("list"));
        let running = SharedFiles::new(BlobCache::open(&cache_dir, LIMIT).expect("opens"));
        let (intact, torn) = (download(&running, 1, 30_000), download(&running, 2, 30_000));
        running.save(&list).expect("saves");
        let torn_path = running.cache.object_path(&object_id(&torn.chunks));
        fs::write(torn_path, [0; 30_000]).expect("writes");
        std::mem::forget(running);

        let cache = BlobCache::open_untrimmed(&cache_dir, LIMIT).expect("opens");
        let _adopted = SharedFiles::load(cache.clone(), &list);
        cache.trim();
        let next = SharedFiles::new(cache);
        assert!(next.take_cached(&intact) && !next.take_cached(&torn));
    }

    #[test]
    fn erased_object_leaves_the_cache_although_it_is_shared() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let running = SharedFiles::new(cache.clone());
        let file = download(&running, 1, 1_000);

        assert_eq!(cache.erase(&HashSet::from([file.chunks[0].id])), (0, 1_000));
        drop(running);
        assert!(cache.bytes() == 0 && !cache.object_path(&file.chunks[0].id).exists());
    }
}
