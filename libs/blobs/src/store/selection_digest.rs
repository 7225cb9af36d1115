//! The digest by which a selection of a tree's files counts in cache keys.
//!
//! Released keys cover each chunk's digest, so this streams the selected files' chunk lists. Results
//! are remembered, because every pass of a controller and every cache hit asks again.

use std::sync::{Arc, PoisonError};

use runyard_types::{Digest, ProjectName, encode};

use super::availability::note_if_transient;
use super::prefetch::BackgroundJob;
use super::{BlobStore, StoreError};
use crate::chunk::CHUNK_MIN_AVG_MAX_BYTES;
use crate::tree::{ChunkBudget, ChunkSource, TreeError, TreeListing, for_each_chunk_list};

/// A selection with more chunks counts by its content references. No tree of 0.3.0 had more. Changing
/// this number changes cache keys.
const HASHED_CHUNKS_MAX: u64 = 20_000_000;
/// A control loop does not wait for a larger selection, even if the store is a directory.
const FOREGROUND_BYTES_MAX: u64 = 4 << 30;
const REMEMBERED_MAX: usize = 4_096;

impl BlobStore {
    /// Returns a digest of the paths and contents of the files and links in `selection`.
    pub fn selection_digest(
        &self,
        project: &ProjectName,
        selection: TreeListing,
    ) -> Result<Digest, StoreError> {
        if selection.files.iter().all(|file| file.chunks.list_levels == 0) {
            return digest_of_chunks(&self.chunk_source(project), &selection);
        }

        let by_references = digest_of_references(&selection);
        let bytes = selection.bytes();
        if bytes / CHUNK_MIN_AVG_MAX_BYTES[2] as u64 > HASHED_CHUNKS_MAX {
            return Ok(by_references);
        }

        let background_handle = move |store: &Self| {
            if bytes > FOREGROUND_BYTES_MAX {
                store.control_loop_handle()
            } else {
                store.non_waiting_handle()
            }
        };
        let job = BackgroundJob::HashSelection(by_references);
        let compute = move |store: &Self, project: &ProjectName| {
            let key = (project.clone(), job);
            let outcomes =
                || store.prefetcher.selections.lock().unwrap_or_else(PoisonError::into_inner);
            // An error is returned only once, because an upload can repair the tree.
            let remembered = outcomes().remove(&key);
            let digest = match remembered {
                Some(outcome) => outcome?,
                None if background_handle(store).is_some() => return Err(StoreError::Pending),
                None => match digest_of_chunks(&store.chunk_source(project), &selection) {
                    Err(StoreError::Tree(TreeError::TooLarge { .. })) => by_references,
                    outcome => outcome?,
                },
            };
            store.remember_selection(key, Ok(digest));
            Ok(digest)
        };

        let outcome = match (compute(self, project), background_handle(self)) {
            (Err(StoreError::Pending), Some(store)) => {
                Err(store.start_job(project, job, move |store, project| {
                    match compute(store, project) {
                        Err(error) if error.is_transient() => return Err(Arc::new(error)),
                        outcome => store.remember_selection((project.clone(), job), outcome),
                    }
                    Ok(())
                }))
            }
            (outcome, _) => outcome,
        };
        outcome.inspect_err(note_if_transient)
    }

    fn remember_selection(
        &self,
        key: (ProjectName, BackgroundJob),
        outcome: Result<Digest, StoreError>,
    ) {
        let mut outcomes =
            self.prefetcher.selections.lock().unwrap_or_else(PoisonError::into_inner);
        if outcomes.len() >= REMEMBERED_MAX {
            outcomes.clear();
        }
        outcomes.insert(key, outcome);
    }
}

fn digest_of_links(selection: &TreeListing) -> Digest {
    let links = selection.links.iter().map(|link| (link.path.as_str(), link.target.as_str()));
    Digest::of(&encode(&Vec::from_iter(links)))
}

fn digest_of_references(selection: &TreeListing) -> Digest {
    selection.files.iter().fold(digest_of_links(selection), |digest, file| {
        let (path, content) = (file.path.as_str(), file.chunks);
        Digest::of(&encode(&(digest, path, file.executable, content.list_levels, content.id)))
    })
}

/// Folds `encode(&(digest, path, executable, chunk_ids))` over the files, without holding the IDs.
fn digest_of_chunks<S: ChunkSource>(
    source: &S,
    selection: &TreeListing,
) -> Result<Digest, S::Error> {
    let mut budget = ChunkBudget::new(HASHED_CHUNKS_MAX);
    let mut digest = digest_of_links(selection);
    for file in &selection.files {
        let mut count = 0;
        for_each_chunk_list(source, file.chunks, &mut budget.clone(), |list| count += list.len())?;

        // Each `()` stands in for an ID, and is encoded as one byte.
        let start = encode(&(digest, file.path.as_str(), file.executable, vec![(); count]));
        let mut hasher = blake3::Hasher::new();
        hasher.update(&start[..start.len() - count]);
        for_each_chunk_list(source, file.chunks, &mut budget, |list| {
            for chunk in list {
                hasher.update(&encode(&chunk.id));
            }
        })?;
        digest = Digest::from_bytes(*hasher.finalize().as_bytes());
    }
    Ok(digest)
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::chunk::ChunkRef;
    use crate::tree::{RelPath, TreeBuilder, TreeLimits, read_listing};

    #[test]
    fn control_loop_does_not_hash_a_large_selection_from_a_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Arc::new(BlobStore::open(dir.path().join("store")).expect("opens"));
        let (project, mut builder) = (ProjectName::default_project(), TreeBuilder::new());
        let chunks = [ChunkRef { id: Digest::of(b"x"), len: u32::MAX }; 2];
        builder.add_file(&RelPath::parse("a").expect("a path"), false, &chunks).expect("a file");
        let built = builder.finish().expect("encodes");
        store.put_chunks(&project, built.chunks).expect("stores");
        let listing = store.listing(&project, built.root).expect("lists");

        let hash = || store.selection_digest(&project, listing.clone());
        assert!(store.without_waiting(hash).expect_err("not known yet").is_pending());
        hash().expect("another caller waits for it");
    }

    #[test]
    fn streamed_digest_is_that_of_released_cache_keys() {
        let path = |text| RelPath::parse(text).expect("a path");
        let mut builder = TreeBuilder::new();
        builder.add_link(&path("link"), &path("a")).expect("a link");
        let mut expected = Digest::of(&encode(&vec![("link", "a")]));
        for (name, count) in [("a", 0_u32), ("b", 1), ("c", 16), ("d", 4_097)] {
            let ids = Vec::from_iter((0..count).map(|n| Digest::of(&n.to_le_bytes())));
            let chunks = Vec::from_iter(ids.iter().map(|&id| ChunkRef { id, len: 7 }));
            builder.add_file(&path(name), count == 1, &chunks).expect("a file");
            expected = Digest::of(&encode(&(expected, name, count == 1, ids)));
        }

        let built = builder.finish().expect("encodes");
        let nodes: HashMap<_, _> = built.chunks.into_iter().map(|it| (it.id, it.data)).collect();
        let listing = read_listing(&nodes, built.root, TreeLimits::default()).expect("reads");
        assert_eq!(digest_of_chunks(&nodes, &listing).expect("reads"), expected);
    }
}
