//! The store's methods that read chunks and trees.
//!
//! Within [`BlobStore::without_waiting`], a thread must not wait for the bucket. It then gets a
//! *non-waiting handle* to the store, with which it starts background jobs.

use std::sync::Arc;

use bytes::Bytes;
use runyard_types::{Digest, ProjectName};

use super::availability::note_if_transient;
use super::blocking::run_blocking;
use super::large_trees::SMALL_TREE_CHUNKS_MAX;
use super::prefetch::BackgroundJob;
use super::{BlobStore, StoreError};
use crate::tree::{
    BuiltTree, ChunkSource, CountedTree, Overlay, Tree, TreeBuilder, TreeLimits, TreeListing,
    is_tree_complete, merge, overlay, read_listing,
};

/// A `ChunkSource` that reads from one project of a store.
#[derive(Debug, Clone, Copy)]
pub struct StoreSource<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
}

impl ChunkSource for StoreSource<'_> {
    type Error = StoreError;
    fn chunk(&self, id: &Digest) -> Result<Bytes, StoreError> {
        self.store.read_chunk(self.project, id)
    }
}

#[derive(Debug, Clone, Copy)]
enum ReadMode {
    /// Reads the store, and waits for it.
    Waiting,
    /// Fails with [`StoreError::Pending`] if a chunk is not in memory.
    FromMemory,
    /// Waits, and keeps the chunks for `FromMemory`.
    Prefetching,
}

/// Reads one project's chunks in one mode.
struct ProjectReader<'a> {
    store: &'a BlobStore,
    project: &'a ProjectName,
    mode: ReadMode,
}

impl ChunkSource for ProjectReader<'_> {
    type Error = StoreError;

    fn chunk(&self, id: &Digest) -> Result<Bytes, StoreError> {
        // A new leader is catching up until it knows everything that the store holds.
        let was_catching_up = self.store.is_catching_up();
        match self.read(id) {
            Err(StoreError::NotFound(_)) if was_catching_up => Err(StoreError::CatchingUp),
            result => result,
        }
    }
}

impl ProjectReader<'_> {
    fn read(&self, id: &Digest) -> Result<Bytes, StoreError> {
        let store = self.store;
        let not_found = || StoreError::NotFound(*id);
        let project = store.existing_project(self.project).ok_or_else(not_found)?;

        let from_store = || project.read_refreshing(id, &|| store.refresh_index(&project));
        // The index decides whether the project has the chunk, and records its use.
        let from_memory = || {
            let (file, entry) = project.locate(id)?.ok_or_else(not_found)?;
            let data = store.prefetcher.get(id).or_else(|| project.read_cached(file, &entry));
            Ok::<_, StoreError>(data)
        };

        match self.mode {
            ReadMode::Waiting => from_store(),
            ReadMode::FromMemory => from_memory()?.ok_or(StoreError::Pending),
            ReadMode::Prefetching => {
                let data = from_memory()?.map_or_else(from_store, Ok)?;
                store.prefetcher.insert(*id, &data);
                Ok(data)
            }
        }
    }

    fn tree(&self, root: Digest) -> Result<Tree, StoreError> {
        Tree::walk(self, root, TreeLimits::default())
    }

    /// Returns whether the tree is complete, or `None` if it is large.
    fn has_small_tree(&self, root: Digest) -> Result<Option<bool>, StoreError> {
        let Some(project) = self.store.existing_project(self.project) else {
            return Ok(Some(false));
        };
        if self.store.large_trees.contains(self.project, root) {
            return Ok(None);
        }

        let mut ids = Vec::new();
        let is_small = is_tree_complete(self, root, TreeLimits::default(), |id| {
            ids.push(*id);
            ids.len() <= SMALL_TREE_CHUNKS_MAX
        });
        match is_small {
            Ok(true) => {
                ids.sort_unstable();
                Ok(Some(project.missing(&ids)?.is_empty()))
            }
            Ok(false) => Ok(None),
            Err(StoreError::NotFound(_) | StoreError::Corrupt(_)) => Ok(Some(false)),
            Err(error) => Err(error),
        }
    }
}

impl BlobStore {
    /// Runs `read`. Within [`Self::without_waiting`], a read that needs the bucket is started in the
    /// background as `job` instead, and this call fails.
    fn read_or_prefetch<T>(
        &self,
        project: &ProjectName,
        job: BackgroundJob,
        read: impl Fn(&ProjectReader<'_>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let read_in = |mode| run_blocking(|| read(&ProjectReader { store: self, project, mode }));
        let Some(store) = self.non_waiting_handle() else {
            return read_in(ReadMode::Waiting).inspect_err(note_if_transient);
        };

        let result = if self.prefetcher.is_running(project, job) {
            Err(StoreError::Pending)
        } else {
            read_in(ReadMode::FromMemory)
        };
        let result = result.map_err(|error| match error {
            StoreError::Pending => store.start_job(project, job, move |store, project| {
                let reader = ProjectReader { store, project, mode: ReadMode::Prefetching };
                read(&reader).map(drop).map_err(Arc::new)
            }),
            error => error,
        });
        result.inspect_err(note_if_transient)
    }

    /// Reads and verifies a blob.
    pub fn get_blob(&self, project: &ProjectName, id: &Digest) -> Result<Bytes, StoreError> {
        self.read_chunk(project, id)
    }

    /// Reads and verifies a chunk.
    pub fn read_chunk(&self, project: &ProjectName, id: &Digest) -> Result<Bytes, StoreError> {
        let id = *id;
        self.read_or_prefetch(project, BackgroundJob::ReadChunk(id), move |reader| {
            reader.chunk(&id)
        })
    }

    /// Reads and verifies the first of `ids`, and as many of the following ones as are adjacent on
    /// disk, so that a file needs few reads. Returns at least one result unless `ids` is empty.
    pub fn read_adjacent_chunks(
        &self,
        project: &ProjectName,
        ids: &[Digest],
    ) -> Vec<Result<Bytes, StoreError>> {
        let read_one = |id: &Digest| self.read_chunk(project, id);
        let chunks: Vec<_> = match self.existing_project(project) {
            Some(project) if self.non_waiting_handle().is_none() => {
                run_blocking(|| project.read_adjacent_chunks(ids, read_one))
            }
            _ => ids.first().map(read_one).into_iter().collect(),
        };
        chunks.iter().filter_map(|result| result.as_ref().err()).for_each(note_if_transient);
        chunks
    }

    /// Returns a chunk source for reading the project's trees.
    pub fn chunk_source<'a>(&'a self, project: &'a ProjectName) -> StoreSource<'a> {
        StoreSource { store: self, project }
    }

    /// Reads the directories of the tree at `root`.
    pub fn listing(&self, project: &ProjectName, root: Digest) -> Result<TreeListing, StoreError> {
        self.read_or_prefetch(project, BackgroundJob::ListTree(root), move |reader| {
            read_listing(reader, root, TreeLimits::default())
        })
    }

    /// Like [`Self::listing`], with all chunk lists. Use it only for code: a terabyte takes 400 MB.
    pub fn tree(&self, project: &ProjectName, root: Digest) -> Result<Tree, StoreError> {
        self.read_or_prefetch(project, BackgroundJob::ReadTree(root), move |reader| {
            reader.tree(root)
        })
    }

    /// Returns whether the store has every chunk of the tree at `root`: nodes, chunk lists and file
    /// data.
    ///
    /// Each node is read and verified once; file data is only looked up in the index. A corrupt
    /// chunk counts as missing. For terabytes, this takes minutes.
    ///
    /// # Errors
    /// Fails if the tree is malicious or expands beyond the walk limits. Also fails if a node is
    /// temporarily unreadable ([`StoreError::is_transient`]), which does not mean that it must be
    /// uploaded again.
    pub fn has_tree(&self, project: &ProjectName, root: Digest) -> Result<bool, StoreError> {
        self.check_caught_up()?;
        let job = BackgroundJob::CheckTree(root);
        match self.read_or_prefetch(project, job, move |reader| reader.has_small_tree(root))? {
            Some(is_complete) => Ok(is_complete),
            None => {
                run_blocking(|| self.has_large_tree(project, root)).inspect_err(note_if_transient)
            }
        }
    }

    /// Stores the union of several trees and returns its root. The result is durable on return.
    ///
    /// # Errors
    /// Fails if two trees conflict at a path ([`TreeError::Clash`](crate::tree::TreeError::Clash)),
    /// or if the store is currently unavailable.
    pub fn merge_trees(
        &self,
        project: &ProjectName,
        roots: &[Digest],
    ) -> Result<Digest, Arc<StoreError>> {
        self.check_caught_up()?;
        let trees: Result<Vec<TreeListing>, StoreError> =
            roots.iter().map(|root| self.listing(project, *root)).collect();
        self.merge_listings(project, &trees?)
    }

    /// Like [`Self::merge_trees`], for the listings of stored trees, from which entries may be left out.
    pub fn merge_listings(
        &self,
        project: &ProjectName,
        trees: &[TreeListing],
    ) -> Result<Digest, Arc<StoreError>> {
        self.put_built_tree(project, merge(trees).map_err(StoreError::from)?)
    }

    /// Stores the [`overlay`] of named trees.
    pub fn overlay_trees(
        &self,
        project: &ProjectName,
        roots: &[(String, Digest)],
    ) -> Result<Overlay<Digest>, Arc<StoreError>> {
        self.check_caught_up()?;
        let trees: Result<Vec<_>, StoreError> = roots
            .iter()
            .map(|(name, root)| Ok((name.clone(), self.listing(project, *root)?)))
            .collect();
        let Overlay { union, hidden, hidden_paths } = overlay(&trees?).map_err(StoreError::from)?;

        let store = |CountedTree { tree, bytes, files }: CountedTree<TreeBuilder>| {
            let tree = self.put_built_tree(project, tree.finish().map_err(StoreError::from)?)?;
            Ok::<_, Arc<StoreError>>(CountedTree { tree, bytes, files })
        };
        Ok(Overlay { union: store(union)?, hidden: store(hidden)?, hidden_paths })
    }

    /// Stores the nodes of a tree whose files are stored, and returns its root.
    pub fn put_built_tree(
        &self,
        project: &ProjectName,
        BuiltTree { root, chunks }: BuiltTree,
    ) -> Result<Digest, Arc<StoreError>> {
        let written = match self.non_waiting_handle() {
            None => run_blocking(|| self.put_chunks(project, chunks)),
            Some(store) => {
                let ids: Vec<Digest> = chunks.iter().map(|chunk| chunk.id).collect();
                // In a bucket, a chunk is indexed only once its write has been acknowledged.
                if self.find_missing(project, &ids).is_empty() {
                    return Ok(root);
                }
                let job = BackgroundJob::WriteTree(root);
                Err(Arc::new(store.start_job(project, job, move |store, project| {
                    store.put_chunks(project, chunks.clone())
                })))
            }
        };
        written.map(|()| root).inspect_err(|error| note_if_transient(error))
    }
}
