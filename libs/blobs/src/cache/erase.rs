//! Removes the cached copies of data that was erased from the cluster.

use std::collections::HashSet;
use std::time::Duration;

use runyard_types::Digest;

use super::{BlobCache, unlink};

impl BlobCache {
    /// Removes every object that has one of `chunks`, unless it is being read. Returns the bytes that
    /// were removed, and the bytes of such objects that are in use.
    ///
    /// A shared object counts as in use, but leaves the cache. Its data then ends with the last
    /// workspace that has a link to it.
    pub fn erase(&self, chunks: &HashSet<Digest>) -> (u64, u64) {
        self.evict_snapshots(Duration::ZERO);
        let mut erased = self.lock().objects_with_lists();
        erased.retain(|id| {
            self.read_list(id).is_none_or(|list| list.iter().any(|it| chunks.contains(&it.id)))
        });

        let mut state = self.lock();
        let open = erased.iter().filter(|id| state.open_partials.contains(id));
        let open_bytes: u64 =
            open.filter_map(|id| self.object_path(id).metadata().ok()).map(|file| file.len()).sum();
        erased.extend(chunks);
        erased.retain(|id| state.has(id));
        let (pinned, unpinned): (Vec<Digest>, Vec<Digest>) =
            erased.iter().partition(|id| state.is_pinned(id));
        let (removed_bytes, pinned_bytes) = (state.bytes_of(&unpinned), state.bytes_of(&pinned));

        erased.retain(|id| !state.is_being_read(id));
        erased.iter().for_each(|id| state.forget(id));
        let evicted_files = self.move_evicted_to_temp(&state, erased);
        drop(state);
        unlink(evicted_files);
        (removed_bytes, pinned_bytes + open_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::Chunk;
    use crate::testing::noise;

    #[test]
    fn erasure_removes_every_unpinned_file_that_has_the_chunk() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
        let [secret, left, right] = [1, 2, 3].map(|seed| Chunk::new(noise(seed, 1_000).into()));
        let store = |chunks: &[&Chunk]| {
            let size = 1_000 * chunks.len() as u64;
            let mut writer = cache.writer(size).expect("writes").expect("room");
            chunks.iter().for_each(|chunk| writer.write(&chunk.data).expect("writes"));
            let references: Vec<_> = chunks.iter().map(|chunk| chunk.reference()).collect();
            writer.commit(&references).expect("commits");
            references
        };
        store(&[&secret]);
        store(&[&left, &secret]);
        let in_use = cache.pin(&store(&[&secret, &right]));
        let unrelated = store(&[&left, &right]);

        let erased = HashSet::from([secret.id]);
        assert_eq!(cache.erase(&erased), (3_000, 2_000));
        drop(in_use);
        assert_eq!(cache.erase(&erased), (2_000, 0));
        assert!(cache.pin(&unrelated).is_some() && cache.bytes() == 2_000);
    }
}
