//! Estimates how much of each large tree is cached, from a sample of its files.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

use fs_err as fs;
use runyard_types::Digest;

use super::state::BlobCacheState;
use super::{BlobCache, content_id};
use crate::tree::ContentRef;

/// A node shares the trees of at least this size among its workers, and placement requires disk space
/// for them.
pub const LARGE_TREE_BYTES_MIN: u64 = 16 << 20;
/// The directory with one file for each sample, named by the tree's root.
pub(super) const TREES_DIR: &str = "trees";
const TREES_MAX: usize = 256;
const SAMPLE_OBJECTS: u64 = 16;

/// The objects at evenly spaced byte positions of a tree.
#[derive(Debug)]
pub(super) struct TreeSample {
    bytes: u64,
    objects: Vec<Digest>,
    cached_bytes: u64,
}

impl TreeSample {
    fn decode(encoded: &[u8]) -> Option<Self> {
        let (bytes, ids) = encoded.split_first_chunk()?;
        let objects = ids.as_chunks::<32>().0.iter().copied().map(Digest::from_bytes).collect();
        let bytes = u64::from_le_bytes(*bytes);
        Some(Self { bytes, objects, cached_bytes: bytes })
    }

    /// Only lowers the estimate, so that files which a prefetch brings back do not count.
    fn update(&mut self, state: &BlobCacheState) {
        let cached = self.objects.iter().filter(|id| state.has(id)).count() as u64;
        self.cached_bytes =
            self.cached_bytes.min(self.bytes.saturating_mul(cached) / SAMPLE_OBJECTS);
    }
}

impl BlobCache {
    /// Returns the cached bytes of large trees by root, as of the last [`Self::trim`]. Does not block.
    pub fn cached_trees(&self) -> BTreeMap<Digest, u64> {
        self.trees().iter().map(|(root, sample)| (*root, sample.cached_bytes)).collect()
    }

    /// Records that `files` of the tree at `root` were put into the cache.
    pub(crate) fn record_tree(
        &self,
        root: Digest,
        files: impl Iterator<Item = ContentRef> + Clone,
    ) {
        let bytes: u64 = files.clone().map(|file| file.size).sum();
        let is_known = self.trees().get(&root).is_some_and(|known| known.cached_bytes >= bytes);
        if bytes < LARGE_TREE_BYTES_MIN || is_known {
            return;
        }

        let spacing = bytes / SAMPLE_OBJECTS;
        let (mut encoded, mut position, mut end) = (bytes.to_le_bytes().to_vec(), spacing / 2, 0);
        for file in files {
            end += file.size;
            while position < end {
                encoded.extend(content_id(&file).as_bytes());
                position += spacing;
            }
        }
        // If this fails, the next process merely does not report the tree.
        let _ = fs::write(self.dir.join(TREES_DIR).join(root.to_string()), &encoded);
        self.update_trees(TreeSample::decode(&encoded).map(|sample| (root, sample)));
    }

    pub(super) fn load_trees(&self) {
        let files = fs::read_dir(self.dir.join(TREES_DIR)).into_iter().flatten().flatten();
        self.update_trees(files.filter_map(|file| {
            let root = Digest::parse(file.file_name().to_str()?).ok()?;
            Some((root, TreeSample::decode(&fs::read(file.path()).ok()?)?))
        }));
    }

    /// Updates the estimates. Forgets the trees that were evicted, and the smallest one of too many.
    pub(super) fn update_trees(&self, added: impl IntoIterator<Item = (Digest, TreeSample)>) {
        let (state, mut trees) = (self.lock(), self.trees());
        trees.extend(added);
        trees.values_mut().for_each(|sample| sample.update(&state));

        let mut forgotten = Vec::new();
        while let Some((bytes, root)) =
            trees.iter().map(|(root, it)| (it.cached_bytes, *root)).min()
            && (bytes == 0 || trees.len() > TREES_MAX)
        {
            trees.remove(&root);
            forgotten.push(self.dir.join(TREES_DIR).join(root.to_string()));
        }
        drop((state, trees));
        super::unlink(forgotten);
    }

    fn trees(&self) -> MutexGuard<'_, BTreeMap<Digest, TreeSample>> {
        self.trees.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
