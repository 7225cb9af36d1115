//! Stores, trees and whole collections for the tests of this module.

use std::sync::Arc;

use futures::FutureExt as _;
use runyard_types::{Digest, ProjectName};
use tokio_util::sync::CancellationToken;

use super::{CollectReport, Collection, CollectionMode, GracePeriod, RootShape};
use crate::chunk::Chunk;
use crate::pack::{Pack, PackBuilder};
use crate::store::BlobStore;
use crate::store::test_bucket::TestBucket;
use crate::testing::noise;
use crate::tree::{RelPath, TreeBuilder};

pub(super) fn project() -> ProjectName {
    ProjectName::default_project()
}

/// A place that several stores share.
pub(super) enum SharedBackend {
    Folder(tempfile::TempDir),
    Bucket(TestBucket),
}

impl SharedBackend {
    /// Prefers a folder in memory, where the many fsyncs cost nothing.
    pub(super) fn folder() -> Self {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        Self::Folder(dir.expect("a folder"))
    }

    pub(super) fn bucket() -> Self {
        Self::Bucket(TestBucket::new())
    }

    pub(super) fn open(&self, peer: usize) -> Arc<BlobStore> {
        Arc::new(match self {
            Self::Folder(dir) => {
                BlobStore::open_shared(dir.path(), peer as u64 + 1).expect("a store")
            }
            Self::Bucket(bucket) => bucket.open(peer as u64 + 1),
        })
    }

    /// Opens a new store as the writer of `term`.
    pub(super) fn leader(&self, term: u64) -> Arc<BlobStore> {
        let store = self.open(0);
        store.take_over_writing(term).expect("takes over");
        store.unindex_condemned_packs(&[]);
        store
    }
}

/// A tree with all its chunks. Those of its files come first.
pub(super) struct TestTree {
    pub(super) root: Digest,
    pub(super) chunks: Vec<Chunk>,
}

impl TestTree {
    /// Builds a tree with one file of 1,000 bytes per seed.
    pub(super) fn of(seeds: &[u64]) -> Self {
        let (mut builder, mut chunks) = (TreeBuilder::new(), Vec::new());
        for seed in seeds {
            let chunk = Chunk::new(noise(*seed, 1_000).into());
            let path = RelPath::parse(&format!("dir/{seed}")).expect("a path");
            builder.add_file(&path, false, &[chunk.reference()]).expect("a new path");
            chunks.push(chunk);
        }
        let tree = builder.finish().expect("a tree");
        chunks.extend(tree.chunks);
        Self { root: tree.root, chunks }
    }

    /// Uploads the chunks that the store lacks, as a pack or as small puts.
    pub(super) fn upload(&self, store: &BlobStore, as_pack: bool) {
        let ids: Vec<Digest> = self.chunks.iter().map(|chunk| chunk.id).collect();
        let missing = store.find_missing(&project(), &ids);
        let chunks = self.chunks.iter().filter(|chunk| missing.contains(&chunk.id));
        let chunks: Vec<Chunk> = chunks.cloned().collect();
        if as_pack && !chunks.is_empty() {
            upload_pack(store, &chunks);
        } else if !chunks.is_empty() {
            store.put_chunks(&project(), chunks).expect("stored");
        }
        assert_eq!(store.find_missing(&project(), &ids), [], "the upload was acknowledged");
    }

    pub(super) fn is_readable(&self, store: &BlobStore) -> bool {
        self.chunks.iter().all(|chunk| store.read_chunk(&project(), &chunk.id).is_ok())
    }
}

pub(super) fn pack_of(chunks: &[Chunk]) -> Pack {
    let mut builder = PackBuilder::new().expect("a builder");
    assert!(chunks.iter().all(|chunk| builder.push(chunk)));
    builder.finish()
}

pub(super) fn upload_pack(store: &BlobStore, chunks: &[Chunk]) {
    let pack = pack_of(chunks);
    let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size).expect("begun");
    upload.append(0, &pack.buffers.concat()).expect("received");
    upload.finish().expect("stored");
}

pub(super) fn begin(store: &Arc<BlobStore>, mode: CollectionMode) -> Collection {
    let permit =
        store.acquire_collection_permit().now_or_never().expect("no other runs").expect("no pause");
    store.begin_collection(permit, &project(), mode, CancellationToken::new()).expect("begun")
}

/// Runs a whole collection that keeps `live`.
pub(super) fn collect(
    store: &Arc<BlobStore>,
    live: &[&TestTree],
    grace: GracePeriod,
) -> CollectReport {
    complete(store, begin(store, CollectionMode::Thorough), live, grace)
}

/// Runs a collection that has begun to its end.
pub(super) fn complete(
    store: &BlobStore,
    mut collection: Collection,
    live: &[&TestTree],
    grace: GracePeriod,
) -> CollectReport {
    let is_required = true;
    for tree in live {
        collection.mark(tree.root, RootShape::Tree, is_required).expect("marked");
    }
    collection.plan(grace).expect("planned");
    while collection.copy_next_batch().expect("copied") {
        let packs = collection.evict().expect("evicted");
        store.delete_condemned(&project(), &packs).expect("deleted");
    }
    collection.finish().expect("finished")
}

/// Returns the number of chunks in all pack files, counting every copy.
pub(super) fn stored_copies(store: &BlobStore) -> usize {
    let project = store.existing_project(&project()).expect("the project");
    let files = project.list_pack_files().expect("listed").into_iter();
    files.map(|file| project.read_pack_index(file.name).expect("read").expect("intact").len()).sum()
}
