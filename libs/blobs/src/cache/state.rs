//! The cache's in-memory index: sizes, pins and LRU order.
//!
//! An *object* is one cached file: a single chunk, or the concatenation of several.

use std::collections::{BTreeSet, HashMap, HashSet};

use runyard_support::wall_ms;
use runyard_types::Digest;

use crate::chunk::ChunkRef;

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

#[derive(Debug)]
struct CachedObject {
    bytes: u64,
    used_ms: u64,
    pins: u32,
    /// How many of the pins are those of workspaces that share the object.
    shares: u32,
    /// Whether the object has been verified, and shared without a break since.
    is_verified: bool,
    /// The object's chunks. Empty for a single-chunk object.
    chunks: Vec<Digest>,
}

#[derive(Debug)]
pub(super) struct BlobCacheState {
    limit: u64,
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
    /// Maps each chunk of a multi-chunk object to its object ID, offset and length.
    chunk_locations: HashMap<Digest, (Digest, u64, u32)>,
}

impl BlobCacheState {
    pub(super) fn new(limit: u64) -> Self {
        Self {
            limit,
            bytes: 0,
            pinned: 0,
            shared: 0,
            reserved: 0,
            latest_use_ms: 0,
            objects: HashMap::new(),
            idle: BTreeSet::new(),
            chunk_locations: HashMap::new(),
        }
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

    pub(super) fn add(&mut self, id: Digest, bytes: u64, used_ms: u64, list: Option<&[ChunkRef]>) {
        self.forget(&id);

        let mut offset = 0;
        let list = list.unwrap_or_default();
        for chunk in list {
            self.chunk_locations.insert(chunk.id, (id, offset, chunk.len));
            offset += u64::from(chunk.len);
        }

        let chunks = list.iter().map(|chunk| chunk.id).collect();
        let object =
            CachedObject { bytes, used_ms, pins: 0, shares: 0, is_verified: false, chunks };
        self.objects.insert(id, object);
        self.idle.insert((used_ms, id));
        self.bytes += bytes;
    }

    pub(super) fn has(&self, id: &Digest) -> bool {
        self.objects.contains_key(id)
    }

    pub(super) fn find_chunk(&self, chunk: &ChunkRef) -> Option<(Digest, u64)> {
        if self.objects.contains_key(&chunk.id) {
            return Some((chunk.id, 0));
        }
        let &(object, offset, len) = self.chunk_locations.get(&chunk.id)?;
        (len == chunk.len).then_some((object, offset))
    }

    pub(super) fn pin(&mut self, id: &Digest) -> Option<()> {
        let now = self.next_use_ms();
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
    pub(super) fn share(&mut self, id: &Digest, is_verified: bool) -> Option<()> {
        self.pin(id)?;
        let object = self.objects.get_mut(id)?;
        if object.shares == 0 {
            self.shared += object.bytes;
        }
        object.shares += 1;
        object.is_verified |= is_verified;
        Some(())
    }

    /// Undoes [`Self::share`]. Returns whether this evicted the object, because it is larger than the
    /// limit and would displace all others first.
    pub(super) fn unshare(&mut self, id: &Digest) -> bool {
        let now = self.next_use_ms();
        let Some(object) = self.objects.get_mut(id).filter(|object| object.shares > 0) else {
            return false;
        };
        object.shares -= 1;
        if object.shares == 0 {
            self.shared -= object.bytes;
            object.is_verified = false;
        }
        if object.pins > 0 {
            object.used_ms = now;
        }

        let is_evicted = object.pins <= 1 && object.bytes > self.limit;
        self.unpin(id);
        if is_evicted {
            self.forget(id);
        }
        is_evicted
    }

    pub(super) fn is_verified(&self, id: &Digest) -> bool {
        self.objects.get(id).is_some_and(|object| object.is_verified)
    }

    pub(super) fn forget(&mut self, id: &Digest) {
        let Some(object) = self.objects.remove(id) else { return };
        self.idle.remove(&(object.used_ms, *id));
        self.bytes -= object.bytes;
        if object.pins > 0 {
            self.pinned -= object.bytes;
        }
        if object.shares > 0 {
            self.shared -= object.bytes;
        }

        for chunk in object.chunks {
            if self.chunk_locations.get(&chunk).is_some_and(|(owner, ..)| owner == id) {
                self.chunk_locations.remove(&chunk);
            }
        }
    }

    /// Reserves `size` bytes for a new object. Returns the evicted objects, or `None` if the object
    /// cannot fit.
    pub(super) fn reserve(&mut self, size: u64) -> Option<Vec<Digest>> {
        if size > self.limit / 2 {
            return None;
        }
        if self.pinned.saturating_sub(self.shared) + self.reserved + size > self.limit {
            return None;
        }

        let evicted = self.evict_to_fit(size);
        self.reserved += size;
        Some(evicted)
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

    /// Returns the objects that have one of `chunks`.
    pub(super) fn objects_with(&self, chunks: &HashSet<Digest>) -> Vec<Digest> {
        let matching = self.objects.iter().filter(|(id, object)| {
            chunks.contains(*id) || object.chunks.iter().any(|chunk| chunks.contains(chunk))
        });
        matching.map(|(id, _)| *id).collect()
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

    /// Evicts unpinned objects from the index until `extra_bytes` more fit. Returns their IDs.
    pub(super) fn evict_to_fit(&mut self, extra_bytes: u64) -> Vec<Digest> {
        let mut evicted = Vec::new();
        while self.bytes - self.shared + self.reserved + extra_bytes > self.limit
            && let Some(&(_, id)) = self.idle.first()
        {
            self.forget(&id);
            evicted.push(id);
        }
        evicted
    }
}
