//! Tests of single collections, of the walk and of the pack audit.

mod attempts;
mod faults;
mod full_disk;
mod large;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use runyard_types::Digest;

use super::fixture::*;
use super::*;
use crate::chunk::Chunk;
use crate::segment::{SegmentManifest, SegmentRef};
use crate::store::BlobStore;
use crate::tree::{LIST_ENTRIES_MAX, RelPath, TreeBuilder};

const NO_GRACE: GracePeriod = GracePeriod {
    duration: Duration::ZERO,
    for_attempts: Duration::ZERO,
    assumes_use_at_takeover: false,
};
const DAY: GracePeriod = GracePeriod { duration: Duration::from_secs(86_400), ..NO_GRACE };

/// Flips a byte of the copy of a chunk that the store serves.
fn corrupt(store: &BlobStore, id: &Digest) {
    let (path, entry) = store.locate_chunk_file(&project(), id).expect("it is in a file");
    let mut bytes = fs_err::read(&path).expect("read");
    bytes[entry.offset as usize] ^= 1;
    fs_err::write(&path, bytes).expect("written");
}

#[test]
fn collection_frees_journalled_garbage_and_dry_run_changes_nothing() {
    for backend in [SharedBackend::folder(), SharedBackend::bucket()] {
        let (store, live) = (backend.leader(1), TestTree::of(&[1]));
        TestTree::of(&[1, 2, 3]).upload(&store, false);
        live.upload(&store, false);
        let before = store.stored_bytes(&project());
        let dry = complete(&store, begin(&store, CollectionMode::DryRun), &[&live], NO_GRACE);
        assert!(dry.freed_bytes > 2_000 && dry.spared_bytes == 0, "{dry:?}");
        assert_eq!(store.stored_bytes(&project()), before);

        let report = collect(&store, &[&live], NO_GRACE);
        assert!(report.freed_bytes > 2_000, "{report:?}");
        assert_eq!((report.live_bytes, report.spared_bytes), (dry.live_bytes, 0));
        assert_eq!(store.stored_bytes(&project()), report.live_bytes);
        assert_eq!(stored_copies(&store), live.chunks.len());
        assert_eq!(collect(&store, &[&live], NO_GRACE).packs_deleted, 0);
        assert!(live.is_readable(&backend.leader(2)));
    }
}

#[test]
fn grace_period_spares_recent_uploads_also_after_a_restart() {
    let (backend, tree) = (SharedBackend::folder(), TestTree::of(&[1]));
    let store = backend.leader(1);
    tree.upload(&store, true);
    assert_eq!(collect(&store, &[], DAY).packs_deleted, 0);
    let store = backend.leader(2);
    assert_eq!(collect(&store, &[], DAY).packs_deleted, 0);

    let (path, _) = store.locate_chunk_file(&project(), &tree.root).expect("a pack");
    let long_ago = std::time::SystemTime::now() - 2 * DAY.duration;
    fs_err::File::open(path).expect("opened").file().set_modified(long_ago).expect("set");
    tree.upload(&store, true);
    assert_eq!(collect(&store, &[], DAY).packs_deleted, 0, "it was deduplicated a moment ago");
    let store = backend.leader(3);
    let cautious = GracePeriod { assumes_use_at_takeover: true, ..DAY };
    assert_eq!(collect(&store, &[], cautious).packs_deleted, 0);
    assert_eq!(collect(&store, &[], DAY).packs_deleted, 1);
}

#[test]
fn slow_mark_does_not_shorten_the_grace_period() {
    let (backend, tree) = (SharedBackend::folder(), TestTree::of(&[1]));
    let (store, before) = (backend.leader(1), Instant::now());
    tree.upload(&store, true);
    let collection = begin(&store, CollectionMode::Thorough);
    let duration = before.elapsed();
    // Real time is the input: the mark outlasts the grace period.
    std::thread::sleep(duration);
    let report = complete(&store, collection, &[], GracePeriod { duration, ..NO_GRACE });
    assert_eq!(report.packs_deleted, 0);
}

#[test]
fn former_follower_spares_what_an_upload_may_have_used_before_the_takeover() {
    let (backend, tree) = (SharedBackend::folder(), TestTree::of(&[1]));
    let (leader, store) = (backend.leader(1), backend.open(1));
    tree.upload(&leader, true);
    let (path, _) = leader.locate_chunk_file(&project(), &tree.root).expect("a pack");
    let file = fs_err::File::open(path).expect("opened");
    file.file().set_modified(std::time::UNIX_EPOCH).expect("set");
    store.index_new_packs().expect("scanned");
    // Real time is the input: it leaves the scan outside the grace period.
    std::thread::sleep(Duration::from_millis(20));
    let placed = Instant::now();
    store.take_over_writing(2).expect("takes over");
    store.unindex_condemned_packs(&[]);
    let collection = begin(&store, CollectionMode::Thorough);
    let grace =
        GracePeriod { duration: placed.elapsed(), assumes_use_at_takeover: true, ..NO_GRACE };
    assert_eq!(complete(&store, collection, &[], grace).packs_deleted, 0);
}

#[test]
fn many_small_packs_become_one_and_a_follower_finds_the_chunks_again() {
    for backend in [SharedBackend::folder(), SharedBackend::bucket()] {
        let (store, follower) = (backend.leader(1), backend.open(1));
        let trees: Vec<TestTree> = (0..10).map(|seed| TestTree::of(&[seed])).collect();
        trees.iter().for_each(|tree| tree.upload(&store, true));
        follower.index_new_packs().expect("scanned");
        let report = collect(&store, &trees.iter().collect::<Vec<_>>(), DAY);
        assert_eq!((report.packs_deleted, report.packs_written), (10, 1));
        assert!(trees.iter().all(|tree| tree.is_readable(&follower)));
    }
}

#[test]
fn unreadable_required_root_stops_the_collection() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), TestTree::of(&[1]));
    tree.upload(&store, true);
    let unknown = store.put_blob(&project(), vec![99_u8]).expect("stored");
    let mut collection = begin(&store, CollectionMode::Thorough);
    let error = collection.mark(unknown, RootShape::Tree, false).expect_err("an unknown format");
    assert!(matches!(error, CollectError::Walk(WalkError::Format { .. })), "{error}");
    assert!(collection.plan(NO_GRACE).is_err());
    drop(collection);

    let inner = tree.chunks[1..].iter().find(|node| node.id != tree.root).expect("a node").id;
    corrupt(&store, &inner);
    let mut collection = begin(&store, CollectionMode::Thorough);
    collection.mark(tree.root, RootShape::Tree, false).expect("a cache entry may be incomplete");
    let error = collection.mark(tree.root, RootShape::Tree, true).expect_err("it is required");
    assert!(matches!(error, CollectError::Incomplete(node) if node == inner), "{error}");
    assert!(collection.plan(NO_GRACE).is_err() && collection.evict().is_err());
}

#[test]
fn second_copy_of_a_corrupt_chunk_is_not_deleted() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), TestTree::of(&[1]));
    tree.upload(&store, true);
    upload_pack(&store, &tree.chunks[..1]);
    corrupt(&store, &tree.chunks[0].id);
    let audit = store.verify_packs(&project()).expect("audited");
    let lost: Vec<_> = audit.problems.iter().map(|problem| problem.lost_chunks.clone()).collect();
    assert_eq!((audit.packs, lost), (2, vec![vec![tree.chunks[0].id]]));
    collect(&store, &[&tree], NO_GRACE);
    collect(&store, &[&tree], NO_GRACE);
    assert!(tree.is_readable(&backend.leader(2)));
    assert_eq!(store.verify_packs(&project()).expect("audited").problems, []);
}

#[test]
fn live_chunk_that_a_read_found_corrupt_keeps_its_pack_until_it_is_repaired() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), TestTree::of(&[1]));
    tree.upload(&store, true);
    let (path, _) = store.locate_chunk_file(&project(), &tree.root).expect("a pack");
    let intact = fs_err::read(&path).expect("read");
    corrupt(&store, &tree.chunks[0].id);
    assert!(!tree.is_readable(&store));
    collect(&store, &[&tree], NO_GRACE);
    assert_eq!(store.verify_packs(&project()).expect("audited").problems.len(), 1);

    // An operator puts the pack back, and a collection runs before the restart.
    fs_err::write(&path, intact).expect("written");
    collect(&store, &[&tree], NO_GRACE);
    assert!(tree.is_readable(&store) && tree.is_readable(&backend.leader(2)));
    assert_eq!(stored_copies(&store), tree.chunks.len());
}

#[test]
fn upload_repairs_what_an_audit_found_lost() {
    for is_missing in [false, true] {
        let backend = SharedBackend::folder();
        let (store, tree) = (backend.leader(1), TestTree::of(&[1, 2]));
        let [single, double] = [0, 1].map(|at| tree.chunks[at].id);
        // The newer pack serves both chunks.
        upload_pack(&store, &tree.chunks[1..2]);
        upload_pack(&store, &tree.chunks);
        if is_missing {
            let (path, _) = store.locate_chunk_file(&project(), &single).expect("a pack");
            fs_err::remove_file(path).expect("removed");
        } else {
            corrupt(&store, &single);
            corrupt(&store, &double);
        }
        let audit = || store.verify_packs(&project()).expect("audited");
        store.unindex_lost_chunks(&project(), &audit()).expect("forgotten");
        assert_eq!(store.find_missing(&project(), &[single, double]), [single]);
        if !is_missing {
            assert_eq!(audit().problems[0].lost_chunks, [single], "it is still named");
        }
        tree.upload(&store, true);
        collect(&store, &[&tree], NO_GRACE);
        assert_eq!(audit().problems, []);
        assert!(tree.is_readable(&store) && tree.is_readable(&backend.leader(2)));
    }
}

#[test]
fn audit_saves_the_chunks_of_a_pack_whose_footer_is_corrupt() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), TestTree::of(&[1, 2]));
    tree.upload(&store, true);
    let (path, _) = store.locate_chunk_file(&project(), &tree.root).expect("a pack");
    let mut bytes = fs_err::read(&path).expect("read");
    *bytes.last_mut().expect("a footer") ^= 1;
    fs_err::write(&path, bytes).expect("written");

    let audit = store.verify_packs(&project()).expect("audited");
    store.unindex_lost_chunks(&project(), &audit).expect("copied");
    assert!(tree.is_readable(&backend.leader(2)));
}

#[test]
fn packs_whose_deletion_was_not_committed_are_evicted_again() {
    let backend = SharedBackend::folder();
    let store = backend.leader(1);
    TestTree::of(&[1]).upload(&store, true);
    let mut collection = begin(&store, CollectionMode::Thorough);
    collection.plan(NO_GRACE).expect("planned");
    assert!(collection.copy_next_batch().expect("copied"));
    assert_eq!(collection.evict().expect("evicted").len(), 1);
    drop(collection);
    assert_eq!(collect(&store, &[], NO_GRACE).packs_deleted, 1);
    assert_eq!(stored_copies(&store), 0);
}

#[tokio::test]
async fn pause_stops_a_collection_and_refuses_others() {
    let backend = SharedBackend::folder();
    let store = backend.leader(1);
    let mut collection = begin(&store, CollectionMode::Thorough);
    let mut pausing = Box::pin(store.pause_collection());
    assert!((&mut pausing).now_or_never().is_none(), "a collection is running");
    assert!(matches!(collection.plan(NO_GRACE), Err(CollectError::Paused)));
    drop(collection);
    let pause = pausing.await;
    assert!(matches!(store.acquire_collection_permit().await, Err(CollectError::Paused)));
    drop(pause);
    store.acquire_collection_permit().await.expect("no longer paused");
}

#[test]
fn walk_lists_large_files_large_directories_and_manifest_chains() {
    let backend = SharedBackend::folder();
    let (store, mut builder) = (backend.leader(1), TreeBuilder::new());
    let path = |text: &str| RelPath::parse(text).expect("a path");
    let mut chunks: Vec<Chunk> =
        (0..=LIST_ENTRIES_MAX).map(|number| Chunk::new(number.to_string().into())).collect();
    let parts: Vec<_> = chunks[1..].iter().chain(&chunks[1..]).map(Chunk::reference).collect();
    builder.add_file(&path("large"), false, &parts).expect("a list of lists");
    builder.add_file(&path("many/one"), false, &[chunks[0].reference()]).expect("a file");
    for number in 0..12_000 {
        builder.add_file(&path(&format!("many/{number}")), false, &[]).expect("an empty file");
    }
    let tree = builder.finish().expect("a tree");
    chunks.extend(tree.chunks);
    let mut before = None;
    for text in ["older", "newer"] {
        let segment = Chunk::new(text.into());
        let segments =
            vec![SegmentRef { from: 0, to: 1, digest: segment.id, lines: 1, last_at_ms: 0 }];
        let manifest =
            Chunk::new(SegmentManifest { segments, last: false, before }.encode().into());
        before = Some(manifest.id);
        chunks.extend([segment, manifest]);
    }
    let expected: BTreeSet<Digest> = chunks.iter().map(|chunk| chunk.id).collect();
    store.put_chunks(&project(), chunks).expect("stored");

    let (mut walk, mut found) = (ChunkWalk::new(&store, &project()), BTreeSet::new());
    for (root, shape) in [(tree.root, RootShape::Tree), (before.expect("set"), RootShape::Manifest)]
    {
        let record = |id: &Digest| {
            found.insert(*id);
            Ok(())
        };
        walk.visit(root, shape, record).expect("walked");
    }
    assert!(found == expected, "{} of {}", found.len(), expected.len());
}
