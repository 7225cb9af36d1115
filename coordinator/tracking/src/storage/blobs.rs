//! Access to one project's chunks, with a cache for the small ones.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use runyard_blobs::store::CollectionGuard;
use runyard_blobs::tree::{
    ChunkSource, ContentReader, ContentRef, DirEntry, TreeBrowser, TreeItem,
};
use runyard_blobs::{BlobStore, Chunk, RelPath, StoreError};
use runyard_types::{Digest, ProjectName};

use crate::error::TrackingError;

const CACHED_CHUNK_BYTES_MAX: usize = 32 << 10;
const GENERATION_BYTES: usize = 8 << 20;
/// The estimated memory of a cache entry besides its data.
const CACHE_ENTRY_OVERHEAD_BYTES: usize = 128;

/// A path in a tree, as its valid names.
#[derive(Debug, Clone, Default)]
pub(crate) struct TreePath(pub(crate) Vec<String>);

impl TreePath {
    pub(crate) fn join(mut self, name: &str) -> Self {
        self.0.push(name.to_owned());
        self
    }
}

/// The small chunks that were used last. A commit mostly reads what the previous one wrote, and
/// would otherwise wait for a bucket once per directory level.
#[derive(Debug, Default)]
pub(crate) struct ChunkCache(Mutex<CacheGenerations>);

#[derive(Default)]
struct CacheGenerations {
    young: HashMap<(ProjectName, Digest), Bytes>,
    young_bytes: usize,
    old: HashMap<(ProjectName, Digest), Bytes>,
}

impl std::fmt::Debug for CacheGenerations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CacheGenerations").finish_non_exhaustive()
    }
}

impl CacheGenerations {
    fn get(&mut self, key: (ProjectName, Digest)) -> Option<Bytes> {
        if let Some(data) = self.old.remove(&key) {
            self.put(key.clone(), &data);
            return Some(data);
        }
        self.young.get(&key).cloned()
    }

    fn put(&mut self, key: (ProjectName, Digest), data: &[u8]) {
        if data.len() > CACHED_CHUNK_BYTES_MAX {
            return;
        }

        if self.young_bytes > GENERATION_BYTES {
            self.old = std::mem::take(&mut self.young);
            self.young_bytes = 0;
        }

        self.young_bytes += data.len() + CACHE_ENTRY_OVERHEAD_BYTES;
        // Copy the data, which may be a slice of a much larger buffer.
        self.young.insert(key, Bytes::copy_from_slice(data));
    }
}

/// One project's part of the blob store.
#[derive(Debug, Clone)]
pub(crate) struct ProjectBlobs {
    store: Arc<BlobStore>,
    pub(crate) project: ProjectName,
    cache: Arc<ChunkCache>,
}

impl ChunkSource for ProjectBlobs {
    type Error = TrackingError;

    fn chunk(&self, id: &Digest) -> Result<Bytes, TrackingError> {
        let cached = self.cache().get((self.project.clone(), *id));
        if let Some(data) = cached {
            return Ok(data);
        }

        let data = self.store.read_chunk(&self.project, id).map_err(|error| match error {
            // Only the blob store's writer, which is the leader, knows the newest chunks.
            StoreError::NotFound(_) if !self.store.is_writer() => TrackingError::Unavailable(
                "only the leader can read the newest tracking data; try again".to_owned(),
            ),
            error => error.into(),
        })?;
        self.cache().put((self.project.clone(), *id), &data);
        Ok(data)
    }
}

impl ProjectBlobs {
    pub(crate) fn new(store: Arc<BlobStore>, project: ProjectName, cache: Arc<ChunkCache>) -> Self {
        Self { store, project, cache }
    }

    fn cache(&self) -> MutexGuard<'_, CacheGenerations> {
        self.cache.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn collection_guard(&self) -> CollectionGuard {
        self.store.guard_against_collection()
    }

    /// Stores chunks durably, or records their use if the store has them. The cache never stands in
    /// for this, because garbage collection may have deleted a cached chunk.
    pub(crate) fn put(&self, chunks: Vec<Chunk>) -> Result<(), TrackingError> {
        self.store.put_chunks(&self.project, chunks.clone())?;
        let mut cache = self.cache();
        chunks.iter().for_each(|chunk| cache.put((self.project.clone(), chunk.id), &chunk.data));
        Ok(())
    }

    /// Reads the first of `ids`, and the following ones that are adjacent in the store.
    pub(crate) fn read_adjacent_chunks(&self, ids: &[Digest]) -> Result<Vec<Bytes>, TrackingError> {
        Ok(self
            .store
            .read_adjacent_chunks(&self.project, ids)
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?)
    }

    pub(crate) fn find(
        &self,
        root: Option<Digest>,
        path: &TreePath,
    ) -> Result<Option<TreeItem>, TrackingError> {
        let Some(root) = root else { return Ok(None) };
        let path = RelPath::parse(&path.0.join("/")).map_err(TrackingError::damaged)?;
        TreeBrowser::new(self, root).find(&path)
    }

    pub(crate) fn entries(&self, node: Digest) -> Result<Arc<[DirEntry]>, TrackingError> {
        TreeBrowser::new(self, node).entries(node)
    }

    pub(crate) fn read_file(&self, content: ContentRef) -> Result<Vec<u8>, TrackingError> {
        ContentReader::new(content).read(self, 0, content.size)
    }
}
