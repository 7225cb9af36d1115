//! Tests that a hung or failing bucket neither blocks a control loop nor decides anything.

use std::sync::{Arc, RwLock};

use futures::executor::block_on;
use runyard_types::{Digest, ProjectName};

use super::{chunk, heal, leader, project};
use crate::store::backend::WAITING_THREADS_MAX;
use crate::store::test_bucket::{BucketFault, TestBucket};
use crate::store::{BlobStore, StoreError, unless_unavailable};
use crate::tree::{RelPath, TreeBuilder};

/// Stores a tree with one file, and returns its root.
fn put_tree(store: &BlobStore, seed: u64) -> Digest {
    let (mut builder, file) = (TreeBuilder::new(), chunk(seed, 100));
    let path = RelPath::parse(&format!("dir/{seed}")).expect("a path");
    builder.add_file(&path, false, &[file.reference()]).expect("a new path");
    let mut tree = builder.finish().expect("a tree");
    tree.chunks.push(file);
    store.put_chunks(&project(), tree.chunks).expect("stored");
    tree.root
}

/// Makes every request wait while the result is locked for writing.
fn with_gate(bucket: &TestBucket) -> Arc<RwLock<()>> {
    let gate = Arc::new(RwLock::new(()));
    let passed = Arc::clone(&gate);
    bucket.on_request(move |_| {
        drop(passed.read());
        BucketFault::None
    });
    gate
}

/// Repeats `decide` as a control loop does: whenever background work has ended.
fn decide_eventually<T>(store: &Arc<BlobStore>, decide: impl Fn() -> T) -> T {
    let mut pending = store.watch_prefetches();
    loop {
        if let Some(decision) = store.without_waiting(|| unless_unavailable(&decide)) {
            return decision;
        }
        block_on(pending.changed()).expect("the store is open");
    }
}

#[test]
fn calls_without_waiting_return_while_the_bucket_hangs_and_succeed_afterwards() {
    let bucket = TestBucket::new();
    let earlier = leader(&bucket, 1);
    let roots = [1, 2, 3].map(|seed| put_tree(&earlier, seed));
    let (store, key) = (Arc::new(leader(&bucket, 2)), Digest::of(b"key"));
    let (warm, new_project) = (put_tree(&store, 4), ProjectName::new("new").expect("a name"));
    let gate = with_gate(&bucket);
    let closed = gate.write().expect("not poisoned");
    store.without_waiting(|| {
        for _ in 0..3 {
            assert!(store.has_tree(&project(), roots[0]).expect_err("hung").is_transient());
            assert!(store.tree(&project(), roots[1]).expect_err("hung").is_transient());
            assert!(store.get_blob(&project(), &roots[2]).expect_err("hung").is_transient());
        }
        assert!(store.has_tree(&project(), warm).expect("it is in memory"));
        assert!(!store.has_tree(&project(), key).expect("the index knows"));
        assert!(store.merge_trees(&project(), &[warm, roots[0]]).expect_err("hung").is_transient());
        store.put_stage_cache_entry(&project(), &key, b"value").expect("kept locally");
        store.put_stage_cache_entry(&new_project, &key, b"value").expect("left to the background");
    });
    drop(closed);
    let merged = decide_eventually(&store, || store.merge_trees(&project(), &roots).ok());
    let merged = merged.expect("no transient error was taken for the answer");
    assert_eq!(leader(&bucket, 3).tree(&project(), merged).expect("durable").files.len(), 3);
}

#[test]
fn selection_is_hashed_in_the_background_and_a_lost_chunk_list_is_a_definite_error() {
    let bucket = TestBucket::new();
    let (mut builder, parts) = (TreeBuilder::new(), [1, 2].map(|seed| chunk(seed, 9).reference()));
    builder.add_file(&RelPath::parse("a").expect("a path"), false, &parts).expect("a new path");
    let (tree, earlier) = (builder.finish().expect("a tree"), leader(&bucket, 1));
    earlier.put_chunks(&project(), tree.chunks).expect("stored");
    let mut listing = earlier.listing(&project(), tree.root).expect("listed");
    let expected = earlier.selection_digest(&project(), listing.clone()).expect("hashed");

    let store = Arc::new(leader(&bucket, 2));
    let hash = |listing: &crate::TreeListing| store.selection_digest(&project(), listing.clone());
    assert!(store.without_waiting(|| hash(&listing)).expect_err("not known yet").is_pending());
    assert_eq!(decide_eventually(&store, || hash(&listing).ok()), Some(expected));
    listing.files[0].chunks.id = Digest::of(b"lost");
    assert_eq!(decide_eventually(&store, || hash(&listing).ok()), None);
}

#[test]
fn decision_is_discarded_after_a_transient_error_but_not_after_a_definite_one() {
    let bucket = TestBucket::new();
    let root = put_tree(&leader(&bucket, 1), 1);
    let store = Arc::new(leader(&bucket, 2));
    let is_stored = |root| store.has_tree(&project(), root).unwrap_or(false);
    bucket.on_request(|_| BucketFault::Refuse);
    assert_eq!(unless_unavailable(|| is_stored(root)), None);
    assert_eq!(unless_unavailable(|| unless_unavailable(|| is_stored(root))), None);
    assert_eq!(unless_unavailable(|| is_stored(Digest::of(b"absent"))), Some(false));
    assert_eq!(store.without_waiting(|| unless_unavailable(|| is_stored(root))), None);
    heal(&bucket);
    assert!(decide_eventually(&store, || is_stored(root)));

    let store = Arc::new(leader(&bucket, 3));
    for pack in bucket.files().list(super::PACKS).expect("listed") {
        bucket.files().delete(&format!("{}/{}", super::PACKS, pack.name)).expect("deleted");
    }
    assert!(!decide_eventually(&store, || store.has_tree(&project(), root).unwrap_or(true)));
}

#[test]
fn hung_bucket_holds_a_bounded_number_of_the_runtimes_threads() {
    const EXCESS: usize = 10;
    let bucket = TestBucket::new();
    let store = Arc::new(leader(&bucket, 1));
    put_tree(&store, 0);
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let gate = with_gate(&bucket);
    let closed = gate.write().expect("not poisoned");
    let (send, outcomes) = std::sync::mpsc::channel();
    for seed in 0..WAITING_THREADS_MAX + EXCESS {
        let (store, send) = (Arc::clone(&store), send.clone());
        let put = move || store.put_chunks(&project(), vec![chunk(1 + seed as u64, 100)]);
        runtime.spawn_blocking(move || send.send(put()));
    }
    drop(send);
    for outcome in outcomes.iter().take(EXCESS) {
        assert!(matches!(*outcome.expect_err("refused"), StoreError::Overloaded));
    }
    drop(closed);
    assert_eq!(outcomes.iter().filter(Result::is_ok).count(), WAITING_THREADS_MAX);
}
