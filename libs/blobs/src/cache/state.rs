//! The cache's in-memory index: sizes, pins and LRU order.
//!
//! An *object* is one cached file: a single chunk, or the concatenation of several.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use runyard_support::wall_ms;
use runyard_types::Digest;

use crate::chunk::ChunkRef;

/// How many chunks of an object are indexed, to find it from another version of its file.
const ANCHORS_MAX: usize = 8;
/// How long a partial object waits for a retry before it counts towards the limit.
const RETRY_WAIT_MS: u64 = 3_600_000;

/// Usage statistics of a cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheUsage {
    /// Number of objects.
    pub count: u64,
    /// Total size of all objects in bytes.
    pub bytes: u64,
    /// The part of `bytes` that is in use (pinned).
    pub pinned_bytes: u64,
    /// Time of the most recent use of any object (UTC ms), or 0 if the cache is empty.
    pub last_used_ms: u64,
}

/// The times that show whether an object's file was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ObjectTimes {
    pub(super) modified: SystemTime,
    /// The change time. A writer cannot set it back, but adding or removing a link also sets it.
    changed: (i64, i64),
}

impl ObjectTimes {
    pub(super) fn of(file: &Metadata) -> Option<Self> {
        Some(Self { modified: file.modified().ok()?, changed: (file.ctime(), file.ctime_nsec()) })
    }
}

#[derive(Debug)]
struct CachedObject {
    bytes: u64,
    used_ms: u64,
    pins: u32,
    /// How many of the pins are those of workspaces that share the object.
    shares: u32,
    /// The file's times when this process wrote or verified it.
    verified_times: Option<ObjectTimes>,
    /// The keys of evenly spaced chunks. `None` unless the object has a list file.
    anchors: Option<Box<[u64]>>,
}

#[derive(Debug, Default)]
pub(super) struct BlobCacheState {
    /// `None` if the limit follows the disk.
    fixed_limit: Option<u64>,
    /// The cache's bytes plus the disk's free bytes, when they were last measured.
    capacity: u64,
    bytes: u64,
    /// Total bytes of pinned objects.
    pinned: u64,
    /// Total bytes of shared objects. They replace copies in workspaces, so the limit does not count
    /// them.
    shared: u64,
    /// Bytes reserved for objects that are being written.
    reserved: u64,
    latest_use_ms: u64,
    objects: HashMap<Digest, CachedObject>,
    /// Unpinned objects, ordered by last use.
    idle: BTreeSet<(u64, Digest)>,
    /// The object that each anchor belongs to.
    anchors: HashMap<u64, Digest>,
    /// The partial objects that are being written. They are not among `objects`.
    pub(super) open_partials: HashSet<Digest>,
    /// The size and time of recent partial objects. Only pruning evicts them, since they may be larger than
    /// the limit.
    recent_partials: HashMap<Digest, (u64, u64)>,
    /// How many objects were removed while they were shared, because they were erased or corrupt.
    pub(super) lost_shares: u64,
}

fn anchor_key(chunk: &ChunkRef) -> u64 {
    u64::from_le_bytes(*chunk.id.as_bytes().first_chunk().expect("a digest has 32 bytes"))
}

impl BlobCacheState {
    pub(super) fn new(fixed_limit: Option<u64>) -> Self {
        Self { fixed_limit, capacity: u64::MAX, ..Self::default() }
    }

    /// Returns the limit of the unshared bytes. By default they take no more than they leave free, so
    /// they shrink as tasks fill the disk.
    pub(super) fn limit(&self) -> u64 {
        self.fixed_limit.unwrap_or(self.capacity.saturating_sub(self.shared) / 2)
    }

    pub(super) fn set_free_space(&mut self, mut free_bytes: u64, free_inodes: u64) {
        // Small files exhaust the inodes first.
        let count = self.objects.len() as u64;
        if free_inodes < count {
            free_bytes = free_bytes.min(self.bytes / count * free_inodes);
        }
        self.capacity = self.bytes.saturating_add(free_bytes);
    }

    /// Returns by how much `extra_bytes` more would exceed the limit.
    pub(super) fn excess_bytes(&self, extra_bytes: u64) -> u64 {
        let partial_bytes: u64 = self.recent_partials.values().map(|(bytes, _)| bytes).sum();
        (self.bytes - self.shared - partial_bytes + self.reserved + extra_bytes)
            .saturating_sub(self.limit())
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn idle_bytes(&self) -> u64 {
        self.bytes - self.pinned
    }

    /// Returns a strictly increasing timestamp that tracks the wall clock, so that it is comparable
    /// with file mtimes.
    pub(super) fn next_use_ms(&mut self) -> u64 {
        self.latest_use_ms = wall_ms().max(self.latest_use_ms + 1);
        self.latest_use_ms
    }

    /// Adds an idle object. The `list` of a partial object is empty.
    pub(super) fn add(&mut self, id: Digest, bytes: u64, used_ms: u64, list: Option<&[ChunkRef]>) {
        self.forget(&id);
        if list.is_some_and(<[ChunkRef]>::is_empty) {
            self.recent_partials.insert(id, (bytes, used_ms));
        }

        let anchors: Option<Box<[u64]>> = list.map(|list| {
            list.iter().step_by(list.len().div_ceil(ANCHORS_MAX).max(1)).map(anchor_key).collect()
        });
        self.anchors.extend(anchors.iter().flatten().map(|key| (*key, id)));

        let object =
            CachedObject { bytes, used_ms, pins: 0, shares: 0, verified_times: None, anchors };
        self.objects.insert(id, object);
        self.idle.insert((used_ms, id));
        self.bytes += bytes;
    }

    pub(super) fn has(&self, id: &Digest) -> bool {
        self.objects.contains_key(id)
    }

    /// Returns an object that probably contains `chunk`, if that is an object or an anchor.
    pub(super) fn find_chunk(&self, chunk: &ChunkRef) -> Option<Digest> {
        if self.has(&chunk.id) {
            Some(chunk.id)
        } else {
            self.anchors.get(&anchor_key(chunk)).copied()
        }
    }

    /// Marks an object as used, and returns its size.
    pub(super) fn touch(&mut self, id: &Digest) -> Option<u64> {
        let bytes = self.objects.get(id)?.bytes;
        self.pin_at(id, wall_ms().max(self.latest_use_ms));
        self.unpin(id);
        Some(bytes)
    }

    pub(super) fn pin(&mut self, id: &Digest) -> Option<()> {
        let now = self.next_use_ms();
        self.pin_at(id, now)
    }

    fn pin_at(&mut self, id: &Digest, now: u64) -> Option<()> {
        let object = self.objects.get_mut(id)?;
        self.idle.remove(&(object.used_ms, *id));
        if object.pins == 0 {
            self.pinned += object.bytes;
        }
        object.pins += 1;
        object.used_ms = now;
        Some(())
    }

    pub(super) fn unpin(&mut self, id: &Digest) {
        // The object is absent if it was removed as corrupt while pinned.
        if let Some(object) = self.objects.get_mut(id) {
            // An object that was removed and written again has fewer pins than handles.
            let was_pinned = object.pins > 0;
            object.pins = object.pins.saturating_sub(1);
            if was_pinned && object.pins == 0 {
                self.pinned -= object.bytes;
                self.idle.insert((object.used_ms, *id));
            }
        }
    }

    /// Pins an object for a workspace that shares it.
    pub(super) fn share(&mut self, id: &Digest) -> Option<()> {
        self.pin_at(id, self.latest_use_ms)?;
        let object = self.objects.get_mut(id)?;
        if object.shares == 0 {
            self.shared += object.bytes;
        }
        object.shares += 1;
        Some(())
    }

    /// Undoes [`Self::share`]. Evicts and returns the objects that are larger than the limit, and would
    /// displace all others first.
    pub(super) fn unshare(&mut self, ids: HashSet<Digest>) -> Vec<Digest> {
        let now = self.next_use_ms();
        let mut released = Vec::new();
        for id in ids {
            let Some(object) = self.objects.get_mut(&id).filter(|object| object.shares > 0) else {
                continue;
            };
            object.shares -= 1;
            if object.shares == 0 {
                self.shared -= object.bytes;
            }
            if object.pins > 0 {
                object.used_ms = now;
            }
            if object.pins <= 1 {
                released.push((id, object.bytes));
            }
            self.unpin(&id);
        }

        let limit = self.limit();
        let oversized = released.into_iter().filter(|(_, bytes)| *bytes > limit);
        oversized.map(|(id, _)| id).inspect(|id| self.forget(id)).collect()
    }

    /// Returns an object's `verified_times`, and how many workspaces share it.
    pub(super) fn verification(&self, id: &Digest) -> Option<(ObjectTimes, u32)> {
        let object = self.objects.get(id)?;
        Some((object.verified_times?, object.shares))
    }

    pub(super) fn set_verified(&mut self, id: &Digest, times: Option<ObjectTimes>) {
        if let Some(object) = self.objects.get_mut(id) {
            object.verified_times = times;
        }
    }

    pub(super) fn forget(&mut self, id: &Digest) {
        let Some(object) = self.objects.remove(id) else { return };
        self.idle.remove(&(object.used_ms, *id));
        self.recent_partials.remove(id);
        self.bytes -= object.bytes;
        if object.pins > 0 {
            self.pinned -= object.bytes;
        }
        if object.shares > 0 {
            self.shared -= object.bytes;
            self.lost_shares += 1;
        }

        for key in object.anchors.iter().flatten() {
            if self.anchors.get(key) == Some(id) {
                self.anchors.remove(key);
            }
        }
    }

    /// Reserves `size` bytes for a new object. Returns `false` if eviction cannot make it fit.
    pub(super) fn reserve(&mut self, size: u64) -> bool {
        let fits = size <= self.limit() / 2 && self.excess_bytes(size) <= self.idle_bytes();
        if fits {
            self.reserved += size;
        }
        fits
    }

    pub(super) fn release_reservation(&mut self, size: u64) {
        self.reserved -= size;
    }

    /// Returns the current usage and the objects to prune: unpinned objects last used before
    /// `used_before_ms`, oldest first, until at most `max_bytes` bytes would remain.
    pub(super) fn plan_prune(
        &self,
        used_before_ms: u64,
        max_bytes: u64,
    ) -> (CacheUsage, Vec<Digest>) {
        let used_ms = self.objects.values().map(|object| object.used_ms).max().unwrap_or(0);
        let count = self.objects.len() as u64;
        let usage = CacheUsage {
            count,
            bytes: self.bytes,
            pinned_bytes: self.pinned,
            last_used_ms: used_ms,
        };

        let mut remaining_bytes = self.bytes;
        let old = self.idle.iter().take_while(|(used_ms, _)| *used_ms < used_before_ms);
        let evicted = old.map_while(|(_, id)| {
            let bytes = self.objects.get(id).map_or(0, |object| object.bytes);
            let is_evicted = remaining_bytes > max_bytes;
            remaining_bytes = remaining_bytes.saturating_sub(bytes);
            is_evicted.then_some(*id)
        });
        (usage, evicted.collect())
    }

    pub(super) fn objects_with_lists(&self) -> Vec<Digest> {
        let listed = self.objects.iter().filter(|(_, object)| object.anchors.is_some());
        listed.map(|(id, _)| id).chain(&self.open_partials).copied().collect()
    }

    pub(super) fn is_pinned(&self, id: &Digest) -> bool {
        self.objects.get(id).is_some_and(|object| object.pins > 0)
    }

    /// Returns whether the object has a pin that is not a share.
    pub(super) fn is_being_read(&self, id: &Digest) -> bool {
        self.objects.get(id).is_some_and(|object| object.pins > object.shares)
    }

    pub(super) fn bytes_of(&self, ids: &[Digest]) -> u64 {
        ids.iter().filter_map(|id| self.objects.get(id)).map(|object| object.bytes).sum()
    }

    /// Evicts unpinned objects from the index until the rest fits. Returns their IDs.
    pub(super) fn evict_to_fit(&mut self) -> Vec<Digest> {
        self.recent_partials
            .retain(|_, (_, used_ms)| wall_ms().saturating_sub(*used_ms) < RETRY_WAIT_MS);
        let mut evicted = Vec::new();
        while self.excess_bytes(/* extra_bytes */ 0) > 0
            && let Some(&(_, id)) =
                self.idle.iter().find(|(_, id)| !self.recent_partials.contains_key(id))
        {
            self.forget(&id);
            evicted.push(id);
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_limit_shrinks_as_other_files_fill_the_disk() {
        let mut state = BlobCacheState::new(None);
        let ids = Vec::from_iter((0..10).map(|n| Digest::of(&[n])));
        ids.iter().zip(0..).for_each(|(id, used_ms)| state.add(*id, 100, used_ms, None));
        let mut evicted_at = |free_bytes, free_inodes| {
            state.set_free_space(free_bytes, free_inodes);
            state.evict_to_fit()
        };

        assert!(evicted_at(1_000, u64::MAX).is_empty());
        assert_eq!(evicted_at(600, u64::MAX), ids[..2]);
        assert_eq!(evicted_at(1 << 40, 4), ids[2..4]);
    }

    #[test]
    fn recent_partial_object_may_exceed_the_limit_and_displaces_nothing() {
        let mut state = BlobCacheState::new(Some(100));
        let [old, other, recent] = [1, 2, 3].map(|n| Digest::of(&[n]));
        state.add(old, 1_000, 0, Some(&[]));
        state.add(other, 100, 1, None);
        state.add(recent, 1_000, wall_ms(), Some(&[]));
        assert_eq!(state.evict_to_fit(), [old]);
        assert_eq!(state.plan_prune(u64::MAX, 0).1, [other, recent]);
    }

    #[test]
    fn index_of_an_object_does_not_grow_with_its_chunks() {
        let chunk = |n: u32| ChunkRef { id: Digest::of(&n.to_le_bytes()), len: 1 };
        let (mut state, id) = (BlobCacheState::new(None), Digest::of(b"large"));
        state.add(id, 10_000, 0, Some(&Vec::from_iter((0..10_000).map(chunk))));
        assert_eq!(state.anchors.len(), ANCHORS_MAX);
        state.forget(&id);
        assert!(state.anchors.is_empty());
    }
}
