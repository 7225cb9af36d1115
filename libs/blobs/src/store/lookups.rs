//! The store's methods that ask the chunk index. They may read the local disk.

use std::path::PathBuf;

use runyard_types::{Digest, ProjectName};

use super::availability::note_if_transient;
use super::{BlobStore, StoreError};
use crate::pack::PackEntry;

impl BlobStore {
    /// Returns the chunks among `chunks` that the project lacks, in the same order. Returns all of
    /// them while the store is [catching up](Self::begin_catching_up).
    ///
    /// # Errors
    /// Fails while the index is being rebuilt.
    pub fn try_find_missing(
        &self,
        project: &ProjectName,
        chunks: &[Digest],
    ) -> Result<Vec<Digest>, StoreError> {
        match self.existing_project(project) {
            Some(project) if self.check_caught_up().is_ok() => {
                project.missing(chunks).inspect_err(note_if_transient)
            }
            _ => Ok(chunks.to_vec()),
        }
    }

    /// Like [`Self::try_find_missing`], for a caller that stores what is missing: after an error, it
    /// returns all chunks.
    pub fn find_missing(&self, project: &ProjectName, chunks: &[Digest]) -> Vec<Digest> {
        self.try_find_missing(project, chunks).unwrap_or_else(|_| chunks.to_vec())
    }

    /// Counts the project's distinct chunks, for tests. It lists all of them in memory.
    ///
    /// # Panics
    /// Panics if the index is damaged.
    pub fn chunk_count(&self, project: &ProjectName) -> usize {
        let Some(project) = self.existing_project(project) else { return 0 };
        project.index.chunks_after(None, usize::MAX).expect("the index is intact").len()
    }

    /// Returns the size of the project's chunks on disk, in bytes, counting each once.
    pub fn stored_bytes(&self, project: &ProjectName) -> u64 {
        self.existing_project(project).map_or(0, |project| project.index.bytes())
    }

    /// Returns the path of the file that holds a chunk, and the chunk's entry. Returns `None`
    /// for a bucket, and if the lookup fails.
    pub fn locate_chunk_file(
        &self,
        project: &ProjectName,
        id: &Digest,
    ) -> Option<(PathBuf, PackEntry)> {
        let dir = self.location().folder()?;
        let project = self.existing_project(project)?;
        let (file, entry) = project.locate(id).ok()??;
        Some((dir.join(project.file_name(file)), entry))
    }
}
