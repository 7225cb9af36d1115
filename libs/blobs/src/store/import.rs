//! Stores local files as a tree, in the process that owns the store. The tree has the same digest
//! as an upload of the same files.

use std::collections::HashMap;
use std::sync::Arc;

use runyard_types::{Digest, ProjectName};

use super::{BlobStore, StoreError};
use crate::chunk::{Chunk, Chunker};
use crate::files::{FileError, FileListing};
use crate::tree::{TreeBuilder, TreeError};

/// How many bytes of chunks are written together.
const BATCH_BYTES: usize = 3 << 20;

/// Why files could not be stored.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tree(#[from] TreeError),
    #[error(transparent)]
    Store(#[from] Arc<StoreError>),
}

impl BlobStore {
    /// Stores the files of `listing` and returns the root of their tree, which is durable on
    /// return. Blocks.
    pub fn import(
        &self,
        project: &ProjectName,
        listing: &FileListing,
    ) -> Result<Digest, ImportError> {
        let mut batch = ChunkBatch { store: self, project, chunks: Vec::new(), bytes: 0 };
        let mut builder = TreeBuilder::new();
        let mut imported = HashMap::new();
        for dir in &listing.dirs {
            builder.add_dir(&listing.path_in_tree(dir)?)?;
        }

        for scanned in &listing.files {
            let path = || listing.root.path().join(scanned.path.as_str());
            let read_error = |source| FileError::Io { operation: "read", path: path(), source };
            let file = listing.root.open_file(&scanned.path)?;
            let mut chunker = Chunker::new(&file, scanned.stat.size).map_err(read_error)?;
            let mut chunks = Vec::new();
            while let Some(chunk) = chunker.next_chunk().map_err(read_error)? {
                chunks.push(chunk.reference());
                batch.push(chunk)?;
            }

            // Such a target is read only for the copies below.
            if !listing.link_targets_outside_tree.contains(&scanned.path) {
                builder.add_file(
                    &listing.path_in_tree(&scanned.path)?,
                    scanned.executable,
                    &chunks,
                )?;
            }
            imported.insert(&scanned.path, (scanned.executable, chunks));
        }

        // A symlink is either replaced by a copy of its target, or kept as a link.
        for copy in &listing.symlink_copies {
            if let Some((executable, chunks)) = imported.get(&copy.target) {
                builder.add_file(&listing.path_in_tree(&copy.path)?, *executable, chunks)?;
            }
        }
        for link in &listing.links {
            builder.add_link(
                &listing.path_in_tree(&link.path)?,
                &listing.path_in_tree(&link.target)?,
            )?;
        }

        let tree = builder.finish()?;
        tree.chunks.into_iter().try_for_each(|chunk| batch.push(chunk))?;
        batch.flush()?;
        Ok(tree.root)
    }
}

/// Collects the chunks that the store lacks.
struct ChunkBatch<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
    chunks: Vec<Chunk>,
    bytes: usize,
}

impl ChunkBatch<'_> {
    fn push(&mut self, chunk: Chunk) -> Result<(), Arc<StoreError>> {
        if self.store.find_missing(self.project, &[chunk.id]).is_empty() {
            return Ok(());
        }
        self.bytes += chunk.data.len();
        self.chunks.push(chunk);
        if self.bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Arc<StoreError>> {
        self.bytes = 0;
        if self.chunks.is_empty() {
            return Ok(());
        }
        self.store.put_chunks(self.project, std::mem::take(&mut self.chunks))
    }
}
