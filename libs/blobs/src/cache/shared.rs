//! Cached objects that workspaces use in place of copies of their own.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use fs_err as fs;
use runyard_types::Digest;

use super::copies::FileCopy;
use super::state::ObjectTimes;
use super::{BlobCache, CacheError, ObjectWriter, PlacedLayout, content_id, unlink};
use crate::chunk::ChunkRef;
use crate::files::{PlaceholderLayer, reflink_file};
use crate::tree::{ContentRef, FileEntry};

const DIGEST_BYTES: usize = 32;
/// An object is verified again after this long, since a disk can corrupt it without a trace.
const VERIFIED_AGE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The objects that one workspace shares with the cache. Until this is dropped, they are not evicted,
/// and do not count towards the cache's limit. Its methods block, and so does dropping it.
///
/// An object is verified when it is taken, unless this process has recently written or verified it and
/// its size and times are still the same.
#[derive(Debug)]
pub struct SharedFiles {
    cache: Arc<BlobCache>,
    ids: Mutex<HashSet<Digest>>,
    layouts: Mutex<Vec<PlacedLayout>>,
    copies: Mutex<Vec<FileCopy>>,
    /// The cache's count of lost shares before the first object was taken.
    lost_shares: u64,
}

impl SharedFiles {
    pub fn new(cache: Arc<BlobCache>) -> Self {
        let mut state = cache.lock();
        // The objects that it takes count as used at this time.
        state.next_use_ms();
        let lost_shares = state.lost_shares;
        drop(state);
        Self {
            cache,
            ids: Mutex::default(),
            layouts: Mutex::default(),
            copies: Mutex::default(),
            lost_shares,
        }
    }

    /// Takes the objects again that [`Self::save`] listed in `list`, if it exists.
    pub fn load(cache: Arc<BlobCache>, list: &Path) -> Self {
        let shared = Self::new(cache);
        let saved = fs::read(list).unwrap_or_default();
        for id in saved.chunks(DIGEST_BYTES).filter_map(|id| Digest::from_slice(id).ok()) {
            shared.take(id);
        }
        shared
    }

    /// Lists the objects in a file, for the next process.
    pub fn save(&self, list: &Path) -> io::Result<()> {
        let ids: Vec<u8> = self.ids().iter().flat_map(|id| id.as_bytes()).copied().collect();
        fs::write(list, ids)
    }

    /// Moves the workspace's trees of many placeholders into the cache, for later workspaces. No process
    /// of the stage may be left.
    pub fn keep_layouts(&self) {
        for layout in self.layouts().drain(..) {
            self.cache.keep_layout(&layout, self.ids().clone(), self.lost_shares);
        }
    }

    /// Runs `remove`, which deletes the workspace. Its unchanged copies are kept for later workspaces, and
    /// the objects stay verified although their links go.
    pub fn remove_workspace(&self, remove: impl FnOnce()) {
        let copies = std::mem::take(&mut *self.copies());
        for copy in copies.iter().filter_map(|copy| copy.move_to(&self.cache.temp_path())) {
            self.cache.copies().push(copy);
        }
        let ids: Vec<Digest> = self.ids().iter().copied().collect();
        self.cache.change_links(&ids, remove);
    }

    fn copies(&self) -> MutexGuard<'_, Vec<FileCopy>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn layouts(&self) -> MutexGuard<'_, Vec<PlacedLayout>> {
        self.layouts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn cache(&self) -> &Arc<BlobCache> {
        &self.cache
    }

    /// Takes the object with `content`. Returns `false` unless it is cached and intact. `on_bytes` gets
    /// the size of each chunk that had to be read.
    pub(crate) fn take_cached(&self, content: &ContentRef, on_bytes: &dyn Fn(u64)) -> bool {
        let (id, mut ids) = (content_id(content), self.ids());
        if !ids.insert(id) {
            return true;
        }

        let is_taken = self.cache.lock().share(&id).is_some();
        let is_intact = is_taken && self.cache.is_intact(&id, content, on_bytes);
        if !is_intact {
            ids.remove(&id);
        }
        is_intact
    }

    /// Commits a verified download as the object `id`, and takes it.
    pub(crate) fn take_downloaded(
        &self,
        writer: ObjectWriter,
        id: Digest,
        chunks: &[ChunkRef],
    ) -> Result<(), CacheError> {
        let mut ids = self.ids();
        // If another transfer came first, its object is as new as this one.
        writer.commit_as(id, chunks, !ids.contains(&id))?;
        ids.insert(id);
        Ok(())
    }

    /// Takes an object without verifying it.
    pub(crate) fn take(&self, id: Digest) -> bool {
        let mut ids = self.ids();
        ids.contains(&id) || self.cache.lock().share(&id).is_some() && ids.insert(id)
    }

    /// Gives `dest`, the empty `file` below `root`, its content, which has been taken: as a placeholder of
    /// `layer`, or without one as a reflink or a copy.
    pub(crate) fn place(
        &self,
        file: &FileEntry,
        mut dest: &std::fs::File,
        root: &Path,
        layer: Option<&PlaceholderLayer>,
    ) -> io::Result<()> {
        if file.chunks.size == 0 {
            return Ok(());
        }

        let id = content_id(&file.chunks);
        let object = self.cache.object_path(&id);
        let Some(layer) = layer else {
            if reflink_file(fs::File::open(&object)?.file(), dest).is_err() {
                let copy = self.cache.copy_object(file, dest, root)?;
                self.copies().extend(copy);
            }
            return Ok(());
        };
        match self.cache.change_links(&[id], || layer.attach(dest, &object, file.chunks.size)) {
            // Thousands of files are equal, which in practice are small ones.
            Err(error) if error.kind() == ErrorKind::TooManyLinks => {
                io::copy(&mut fs::File::open(&object)?, &mut dest).map(drop)
            }
            attached => attached,
        }
    }

    fn ids(&self) -> MutexGuard<'_, HashSet<Digest>> {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BlobCache {
    /// Declares that no stage has permission to write the objects. Their change times then do not count,
    /// so an object stays verified when a workspace's links to it are removed.
    pub fn assume_write_protected(&self) {
        self.is_write_protected.store(true, Ordering::Relaxed);
    }

    /// Runs `change`, which adds or removes links to the objects and so sets their change times. Those
    /// that were verified until then stay so.
    fn change_links<T>(&self, ids: &[Digest], change: impl FnOnce() -> T) -> T {
        if self.is_write_protected.load(Ordering::Relaxed) {
            return change();
        }

        let times = |id: &Digest| ObjectTimes::of(&std::fs::metadata(self.object_path(id)).ok()?);
        let if_verified = |id: &Digest| {
            let (verified, _) = self.lock().verification(id)?;
            (times(id) == Some(verified)).then_some((*id, verified.modified))
        };
        let verified: Vec<_> = ids.iter().filter_map(if_verified).collect();
        let result = change();
        for (id, modified) in verified {
            let changed = times(&id).filter(|times| times.modified == modified);
            self.lock().set_verified(&id, changed);
        }
        result
    }

    /// Marks `content` as used, and verifies it if a workspace would have to. Returns whether it is
    /// cached and intact.
    pub(crate) fn refresh(self: &Arc<Self>, content: &ContentRef) -> bool {
        let id = content_id(content);
        let is_cached = self.lock().touch(&id).is_some();
        is_cached && self.is_intact(&id, content, &|_| ())
    }

    /// Verifies an object unless its last verification still holds, and removes it if that fails.
    fn is_intact(
        self: &Arc<Self>,
        id: &Digest,
        content: &ContentRef,
        on_bytes: &dyn Fn(u64),
    ) -> bool {
        let verification = self.lock().verification(id);
        if let Some((verified, shares)) = verification
            // It does not expire while another workspace has the object.
            && (shares > 1 || verified.modified.elapsed().is_ok_and(|age| age < VERIFIED_AGE_MAX))
            && let Ok(file) = std::fs::metadata(self.object_path(id))
            && file.len() == content.size
            && let Some(times) = ObjectTimes::of(&file)
            && times.modified == verified.modified
            // The links of other workspaces come and go while it is shared.
            && (times == verified || shares > 1 || self.is_write_protected.load(Ordering::Relaxed))
        {
            return true;
        }

        let Some(pinned) = self.pin_object(id) else { return false };
        let times = pinned.verify(content, on_bytes);
        match times {
            Some(_) => self.lock().set_verified(id, times),
            None => pinned.discard(),
        }
        times.is_some()
    }
}

impl Drop for SharedFiles {
    fn drop(&mut self) {
        let ids = std::mem::take(&mut *self.ids());
        if ids.is_empty() {
            return;
        }

        let mut state = self.cache.lock();
        let evicted = state.unshare(ids);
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

    const LIMIT: u64 = 10_000;

    /// Downloads a file of `len` bytes for `shared`.
    fn download(shared: &SharedFiles, seed: u64, len: usize) -> ContentRef {
        let chunk = Chunk::new(noise(seed, len).into());
        let chunks = [chunk.reference()];
        let writer = shared.cache.download_writer(&chunk.id, &chunks, /* is_limited */ false);
        let mut writer = writer.expect("opens").expect("no limit");
        writer.write(&chunk.data).expect("writes");
        shared.take_downloaded(writer, chunk.id, &chunks).expect("takes");
        ContentRef { size: len as u64, list_levels: 0, id: chunk.id }
    }

    /// Overwrites a file, so that only its change time differs.
    fn change_keeping_mtime(path: &Path, data: &[u8]) -> io::Result<()> {
        let file = std::fs::File::open(path)?;
        let times = || ObjectTimes::of(&file.metadata().expect("exists")).expect("has times");
        let before = times();
        fs::write(path, data)?;
        runyard_testkit::wait_for("a tick of the file clock", Duration::from_secs(10), || {
            file.set_modified(before.modified).expect("sets");
            if times() == before { Err(format!("{before:?}")) } else { Ok(()) }
        });
        Ok(())
    }

    #[test]
    fn refreshed_object_is_not_read_when_a_workspace_takes_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = || BlobCache::open(dir.path(), LIMIT).expect("opens");
        let file = download(&SharedFiles::new(open()), 1, 1_000);

        let cache = open();
        assert!(cache.refresh(&file));
        assert!(SharedFiles::new(cache).take_cached(&file, &|_| panic!("it was read again")));
    }

    #[test]
    fn verified_copy_spares_the_next_workspace_a_read_but_hides_no_write() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let next = || SharedFiles::new(cache.clone());
        let file = download(&next(), 1, 1_000);
        let copy = || {
            let chunks = [ChunkRef { id: file.id, len: 1_000 }];
            let dest = tempfile::tempfile().expect("a file");
            let pinned = cache.pin(&chunks).expect("is cached");
            pinned.copy_to(&chunks, &dest, /* try_reflink */ false, &|_| ()).expect("copies");
        };

        copy();
        assert!(next().take_cached(&file, &|_| panic!("it was read again")));
        copy();
        change_keeping_mtime(&cache.object_path(&file.id), &[0; 1_000]).expect("writes");
        assert!(!next().take_cached(&file, &|_| ()));
    }

    #[test]
    fn later_workspace_reads_an_object_again_only_if_it_was_modified() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let next = || SharedFiles::new(cache.clone());
        let file = download(&next(), 1, 1_000);
        assert!(next().take_cached(&file, &|_| panic!("it was read again")));

        let object = std::fs::File::create(cache.object_path(&file.id)).expect("opens");
        object.set_len(1_000).expect("writes");
        // The write may fall within the same tick of the file clock.
        object.set_modified(std::time::SystemTime::now()).expect("sets");
        assert!(!next().take_cached(&file, &|_| ()) && cache.bytes() == 0);
    }

    #[test]
    fn write_that_restores_the_modification_time_is_detected_also_after_a_new_link() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let next = || SharedFiles::new(cache.clone());
        let file = download(&next(), 1, 1_000);
        let path = cache.object_path(&file.id);

        change_keeping_mtime(&path, &[0; 1_000]).expect("writes");
        cache.change_links(&[file.id], || fs::hard_link(&path, cache.temp_path())).expect("links");
        assert!(!next().take_cached(&file, &|_| ()) && cache.bytes() == 0);
    }

    #[test]
    fn removal_of_a_workspace_keeps_an_object_verified_but_hides_no_write() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let next = || SharedFiles::new(cache.clone());
        let file = download(&next(), 1, 1_000);
        let path = cache.object_path(&file.id);
        let read = || fs::read(&path).expect("reads");

        for is_written in [false, false, true] {
            let replica = next();
            assert!(replica.take_cached(&file, &|_| panic!("it was read again")));
            if is_written {
                change_keeping_mtime(&path, &[0; 1_000]).expect("writes");
            }
            replica.remove_workspace(|| change_keeping_mtime(&path, &read()).expect("writes"));
        }
        assert!(!next().take_cached(&file, &|_| ()));
    }

    #[test]
    fn change_time_does_not_count_for_an_own_link_or_a_write_protected_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let next = || SharedFiles::new(cache.clone());
        let file = download(&next(), 1, 1_000);
        let set_ctime = || change_keeping_mtime(&cache.object_path(&file.id), &noise(1, 1_000));

        cache.change_links(&[file.id], set_ctime).expect("writes");
        assert!(next().take_cached(&file, &|_| panic!("it was read again")));
        cache.assume_write_protected();
        set_ctime().expect("writes");
        assert!(next().take_cached(&file, &|_| panic!("it was read again")));
    }

    #[test]
    fn shared_objects_may_exceed_the_limit_and_stay_until_the_last_user_ends() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let [first, second] = [(); 2].map(|()| SharedFiles::new(cache.clone()));
        let large = download(&first, 1, 30_000);
        assert!(second.take_cached(&large, &|_| ()));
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
        let torn_path = running.cache.object_path(&torn.id);
        fs::write(torn_path, [0; 30_000]).expect("writes");
        std::mem::forget(running);

        let cache = BlobCache::open_untrimmed(&cache_dir, Some(LIMIT)).expect("opens");
        let _adopted = SharedFiles::load(cache.clone(), &list);
        cache.trim();
        let next = SharedFiles::new(cache);
        assert!(next.take_cached(&intact, &|_| ()) && !next.take_cached(&torn, &|_| ()));
    }

    #[test]
    fn erased_object_leaves_the_cache_although_it_is_shared() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), LIMIT).expect("opens");
        let running = SharedFiles::new(cache.clone());
        let file = download(&running, 1, 1_000);

        assert_eq!(cache.erase(&HashSet::from([file.id])), (0, 1_000));
        drop(running);
        assert!(cache.bytes() == 0 && !cache.object_path(&file.id).exists());
    }
}
