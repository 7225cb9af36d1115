//! Walks the chunks below a project's roots (the trees and blobs that must be kept), for the
//! requests that measure and check them.

use std::collections::{BTreeSet, HashMap};

use runyard_blobs::store::{ChunkWalk, RootShape};
use runyard_blobs::{BlobStore, StoreError};
use runyard_controllers::storage_roots::RootsError;
use runyard_state::BlobShape;
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use super::job::StorageJob;

/// Identifies a root: a digest may be both a blob and, say, the root of a tree.
pub(super) type RootKey = (Digest, BlobShape);

pub(super) fn roots_error_to_status(error: &RootsError) -> Status {
    Status::failed_precondition(format!(
        "cannot list what the store must keep: {}; `runyard storage check` looks for damage",
        error_chain(error)
    ))
}

/// Visits the chunks below `root` that `walk` has not seen, whether they are stored or not.
pub(super) fn visit_chunks(
    walk: &mut ChunkWalk,
    (digest, shape): RootKey,
    visit: impl FnMut(&Digest) -> Result<(), StoreError>,
) -> Result<(), Status> {
    let shape = match shape {
        BlobShape::Tree => RootShape::Tree,
        BlobShape::Blob => RootShape::Blob,
        BlobShape::Manifest => RootShape::Manifest,
    };

    walk.visit(digest, shape, visit).map_err(|error| {
        Status::failed_precondition(format!(
            "failed to read {}: {}",
            digest.short(),
            error_chain(&error)
        ))
    })
}

/// Searches a project's roots for chunks, one root at a time.
pub(super) struct RootSearch<'a> {
    job: &'a StorageJob,
    store: &'a BlobStore,
    project: &'a ProjectName,
    /// Has seen only roots without a match, so the subtrees that it skips have none either.
    walk: ChunkWalk,
}

impl<'a> RootSearch<'a> {
    pub(super) fn new(job: &'a StorageJob, store: &'a BlobStore, project: &'a ProjectName) -> Self {
        Self { job, store, project, walk: ChunkWalk::new(store, project) }
    }

    /// Passes the chunks below `root` to `is_match`, and returns whether one matched. Only chunks
    /// that did not match in an earlier root may be left out.
    pub(super) fn visit(
        &mut self,
        root: RootKey,
        mut is_match: impl FnMut(&Digest) -> Result<bool, StoreError>,
    ) -> Result<bool, Status> {
        // Fails if the client has disconnected.
        self.job.record_progress(0)?;
        let mut has_match = false;
        visit_chunks(&mut self.walk, root, |chunk| {
            has_match |= is_match(chunk)?;
            Ok(())
        })?;

        if has_match {
            self.walk = ChunkWalk::new(self.store, self.project);
        }
        Ok(has_match)
    }
}

/// Returns the roots that have a chunk to which `classify` gives a class, with those classes.
pub(super) fn roots_containing<C: Ord>(
    job: &StorageJob,
    store: &BlobStore,
    project: &ProjectName,
    roots: &BTreeSet<RootKey>,
    mut classify: impl FnMut(&Digest) -> Result<Option<C>, StoreError>,
) -> Result<HashMap<RootKey, BTreeSet<C>>, Status> {
    let mut search = RootSearch::new(job, store, project);
    let mut classes_by_root = HashMap::new();
    for root in roots {
        let mut classes = BTreeSet::new();
        let has_match = search.visit(*root, |chunk| {
            let Some(class) = classify(chunk)? else { return Ok(false) };
            classes.insert(class);
            Ok(true)
        })?;
        if has_match {
            classes_by_root.insert(*root, classes);
        }
    }
    Ok(classes_by_root)
}

#[cfg(test)]
mod tests {
    use runyard_blobs::tree::TreeBuilder;
    use runyard_blobs::{Chunk, RelPath};

    use super::*;

    fn chunk_of(text: &str) -> Chunk {
        Chunk::new(text.as_bytes().to_vec().into())
    }

    /// Stores a tree in which each file contains its path.
    fn put_tree(store: &BlobStore, paths: &[&str]) -> RootKey {
        let mut builder = TreeBuilder::new();
        for path in paths {
            let parts = [chunk_of(path).reference()];
            builder.add_file(&RelPath::parse(path).expect("a path"), false, &parts).expect("added");
        }
        let tree = builder.finish().expect("a tree");
        store.put_chunks(&ProjectName::default_project(), tree.chunks).expect("stored");
        (tree.root, BlobShape::Tree)
    }

    #[test]
    fn search_skips_a_shared_subtree_only_if_it_has_no_match() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let (job, project) = (StorageJob::default(), ProjectName::default_project());
        let (wanted, other) = (chunk_of("data/a").id, chunk_of("code/b").id);
        let trees = [["code/b", "1"], ["code/b", "2"], ["data/a", "3"], ["data/a", "4"]];
        let roots = trees.map(|paths| put_tree(&store, &paths));

        let mut search = RootSearch::new(&job, &store, &project);
        let mut other_count = 0;
        let matches = roots.map(|root| {
            let result = search.visit(root, |chunk| {
                other_count += usize::from(*chunk == other);
                Ok(*chunk == wanted)
            });
            result.expect("searched")
        });
        assert_eq!(matches, [false, false, true, true]);
        assert_eq!(other_count, 1);
    }
}
