//! Tests of marks that spill, and of the remembered checks of large trees.

use std::os::unix::fs::FileExt as _;

use super::*;
use crate::store::large_trees::SMALL_TREE_CHUNKS_MAX;

fn large_tree() -> TestTree {
    TestTree::of(&Vec::from_iter(0..=SMALL_TREE_CHUNKS_MAX as u64))
}

#[test]
fn unwritable_spill_keeps_its_marks_and_damaged_spill_aborts_the_collection() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), large_tree());
    tree.upload(&store, true);
    TestTree::of(&[1_000]).upload(&store, true);

    let mut collection = begin(&store, CollectionMode::Thorough);
    let read_only = std::fs::File::open(store.dir().join("format")).expect("opened");
    collection.needed.marked.spill.file = Some(read_only);
    assert_eq!(complete(&store, collection, &[&tree], NO_GRACE).packs_deleted, 1);

    for is_truncated in [false, true] {
        let mut collection = begin(&store, CollectionMode::Thorough);
        collection.mark(tree.root, RootShape::Tree, true).expect("marked");
        let file = collection.needed.marked.spill.file.as_ref().expect("it has spilled");
        let damage = if is_truncated { file.set_len(64) } else { file.write_all_at(&[0; 8], 64) };
        damage.expect("damaged");
        assert!(collection.plan(NO_GRACE).is_err());
        assert!(!collection.copy_next_batch().expect("nothing was planned"));
    }
    assert!(tree.is_readable(&store));
}

#[test]
fn remembered_check_follows_uploads_corruption_and_collection() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), large_tree());
    let has_tree = || store.has_tree(&project(), tree.root).expect("checked");
    upload_pack(&store, &tree.chunks[1..]);
    assert!(!has_tree() && !has_tree());
    tree.upload(&store, true);
    assert!(has_tree());

    corrupt(&store, &tree.chunks[1].id);
    assert!(!tree.is_readable(&store) && !has_tree());
    tree.upload(&store, true);
    assert!(has_tree());

    collect(&store, &[], NO_GRACE);
    assert!(!has_tree());
}

#[test]
fn guard_protects_a_tree_whose_check_was_remembered() {
    let backend = SharedBackend::folder();
    let (store, tree) = (backend.leader(1), large_tree());
    tree.upload(&store, true);
    assert!(store.has_tree(&project(), tree.root).expect("checked"));
    drop(begin(&store, CollectionMode::DryRun));

    let _guard = store.guard_against_collection();
    assert!(store.without_waiting(|| store.has_tree(&project(), tree.root)).expect("remembered"));
    collect(&store, &[], NO_GRACE);
    collect(&store, &[], NO_GRACE);
    assert!(tree.is_readable(&store));
}

#[test]
fn control_loop_leaves_the_check_of_a_large_tree_to_the_background() {
    for backend in [SharedBackend::folder(), SharedBackend::bucket()] {
        let (store, tree) = (backend.leader(1), large_tree());
        tree.upload(&store, true);
        let pass = || store.without_waiting(|| store.has_tree(&project(), tree.root));
        assert!(pass().expect_err("it has only begun").is_pending());
        let answer = || pass().map_err(|error| error.to_string());
        assert!(runyard_testkit::wait_for("the check", Duration::from_secs(10), answer));
    }
}
