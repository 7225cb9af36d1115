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

/// Returns the roots that have a chunk to which `classify` gives a class, with those classes.
///
/// One shared walk first finds out whether there is any such chunk. Only then is each root walked on
/// its own, because a shared walk skips what an earlier root has too.
pub(super) fn roots_containing<C: Ord>(
    job: &StorageJob,
    store: &BlobStore,
    project: &ProjectName,
    roots: &BTreeSet<RootKey>,
    mut classify: impl FnMut(&Digest) -> Result<Option<C>, StoreError>,
) -> Result<HashMap<RootKey, BTreeSet<C>>, Status> {
    let mut shared_walk = ChunkWalk::new(store, project);
    let mut has_match = false;
    for root in roots {
        // Fails if the client has disconnected.
        job.record_progress(0)?;
        visit_chunks(&mut shared_walk, *root, |chunk| {
            has_match = has_match || classify(chunk)?.is_some();
            Ok(())
        })?;
        if has_match {
            break;
        }
    }
    if !has_match {
        return Ok(HashMap::new());
    }

    let mut classes_by_root = HashMap::new();
    for root in roots {
        job.record_progress(0)?;
        let mut classes = BTreeSet::new();
        let mut root_walk = ChunkWalk::new(store, project);
        visit_chunks(&mut root_walk, *root, |chunk| {
            classes.extend(classify(chunk)?);
            Ok(())
        })?;
        if !classes.is_empty() {
            classes_by_root.insert(*root, classes);
        }
    }
    Ok(classes_by_root)
}
