//! Lists and measures a project's chunks in bounded memory. Nothing here counts as a use of a chunk.

use runyard_types::{Digest, ProjectName};

use super::chunk_set::{ChunkSet, SpillingSet};
use crate::store::index::{ChunkFile, UseTime};
use crate::store::project::ProjectStore;
use crate::store::{BlobStore, StoreError};

/// The number of chunks per call to the index, which serves other requests in between.
pub(in crate::store) const INDEX_BATCH_LEN: usize = if cfg!(test) { 4 } else { 4_096 };

/// A chunk, the file that serves it, its stored size and its last use.
pub(super) type IndexedChunk = (Digest, ChunkFile, u32, UseTime);

/// Iterates over the index in digest order. It may miss chunks that are added meanwhile.
pub(super) fn index_pages(
    project: &ProjectStore,
) -> impl Iterator<Item = Result<Vec<IndexedChunk>, StoreError>> {
    let page_after = move |id| project.index.chunks_after(id, INDEX_BATCH_LEN);
    std::iter::successors(Some(page_after(None)), move |page| {
        let (last_id, ..) = page.as_ref().ok()?.last()?;
        Some(page_after(Some(*last_id)))
    })
}

impl BlobStore {
    /// Creates an empty set that spills to the disk of the project's index.
    pub fn new_chunk_set<const N: usize>(&self, project: &ProjectName) -> SpillingSet<N> {
        SpillingSet::new(self.existing_project(project))
    }

    /// Calls `visit` with each chunk and its stored size, in digest order, until it returns `false`.
    /// Blocks.
    pub fn for_each_stored_chunk(
        &self,
        project: &ProjectName,
        mut visit: impl FnMut(&Digest, u32) -> Result<bool, StoreError>,
    ) -> Result<(), StoreError> {
        let Some(project) = self.existing_project(project) else { return Ok(()) };
        for page in index_pages(&project) {
            for (id, _, stored_len, _) in page? {
                if !visit(&id, stored_len)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns whether the project has a chunk, without protecting it from collection. Blocks.
    pub fn is_chunk_stored(&self, project: &ProjectName, id: &Digest) -> Result<bool, StoreError> {
        let Some(project) = self.existing_project(project) else { return Ok(false) };
        Ok(project.index.peek(id)?.is_some())
    }

    /// Returns the stored size of those of `chunks` that the project has. Blocks.
    pub fn stored_bytes_of(
        &self,
        project: &ProjectName,
        chunks: &mut ChunkSet,
    ) -> Result<u64, StoreError> {
        let Some(project) = self.existing_project(project) else { return Ok(0) };
        let mut bytes = 0;
        chunks.for_each_batch(INDEX_BATCH_LEN, |ids| {
            let found = project.index.peek_all(ids)?.into_iter().flatten();
            bytes += found.map(|(_, stored_len, _)| u64::from(stored_len)).sum::<u64>();
            Ok(())
        })?;
        Ok(bytes)
    }
}
