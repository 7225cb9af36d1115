//! No acknowledged write is lost, whichever request fails or is overtaken.

use std::sync::Mutex;

use super::*;

#[test]
fn takeover_before_any_request_of_a_write_loses_nothing_acknowledged() {
    for step in 0.. {
        let bucket = TestBucket::new();
        let (old, new) = (leader(&bucket, 9), Arc::new(bucket.open(2)));
        let taking = new.clone();
        let is_reached = at_request(&bucket, step, move || {
            // This term sorts lower as text.
            taking.take_over_writing(10).expect("takes over");
            BucketFault::None
        });
        let acknowledged = write_in_every_way(&bucket, &old, 1);
        heal(&bucket);
        if !is_reached() {
            assert!(step >= 10 && acknowledged.len() == 3, "{step} requests");
            break;
        }
        assert!(acknowledged.len() < 3, "the last write was fenced at step {step}");
        assert_has(&new, &acknowledged);
        assert_eq!(write_in_every_way(&bucket, &old, 2), []);
    }
}

#[test]
fn write_before_any_request_of_a_takeover_is_found_or_refused() {
    for step in 0.. {
        let bucket = Arc::new(TestBucket::new());
        let (old, new) = (leader(&bucket, 1), bucket.open(2));
        let acknowledged = Arc::new(Mutex::new(write_in_every_way(&bucket, &old, 1)));
        let (server, written) = (bucket.clone(), acknowledged.clone());
        let is_reached = at_request(&bucket, step, move || {
            written.lock().expect("not poisoned").extend(write_in_every_way(&server, &old, 2));
            BucketFault::None
        });
        new.take_over_writing(2).expect("takes over");
        heal(&bucket);
        assert_has(&new, &acknowledged.lock().expect("not poisoned"));
        if !is_reached() {
            break;
        }
    }
}

#[test]
fn failure_of_any_request_loses_nothing_acknowledged() {
    for fault in [BucketFault::Refuse, BucketFault::LoseAnswer] {
        for step in 0.. {
            let bucket = TestBucket::new();
            let mut acknowledged = write_in_every_way(&bucket, &leader(&bucket, 1), 1);
            let store = bucket.open(2);
            let is_reached = at_request(&bucket, step, move || fault);
            if let Err(error) = store.take_over_writing(2) {
                assert!(error.is_transient(), "{error}");
                store.take_over_writing(2).expect("the second attempt succeeds");
            }
            acknowledged.extend(write_in_every_way(&bucket, &store, 2));
            heal(&bucket);
            assert_has(&store, &acknowledged);
            assert_has(
                &BlobStore::open_read_only_at(bucket.files()).expect("a view"),
                &acknowledged,
            );
            let repeated = write_in_every_way(&bucket, &store, 2);
            assert_eq!(repeated.len(), 3, "{fault:?} at step {step}");
            assert_has(&leader(&bucket, 3), &[acknowledged, repeated].concat());
            if !is_reached() {
                assert!(step >= 20, "{step} requests");
                break;
            }
        }
    }
}

#[test]
fn old_markers_are_removed_and_the_fence_stays() {
    let bucket = TestBucket::new();
    let first = leader(&bucket, 1);
    (2..=12).for_each(|term| drop(leader(&bucket, term)));
    assert_eq!(bucket.files().list("writers").expect("listed").len(), 8);
    assert!(matches!(first.take_over_writing(1), Err(StoreError::Fenced { term: 12, .. })));
    assert_eq!(write_in_every_way(&bucket, &first, 1), []);
}

#[test]
fn pack_stored_again_never_gets_the_name_of_a_deleted_one() {
    let (bucket, dir) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
    let pack = pack_of(&[chunk(1, 100)]);
    let folder = |term| {
        let store = BlobStore::open_shared(dir.path(), 1).expect("opens");
        store.take_over_writing(term).expect("takes over");
        store
    };
    let before = folder(1);
    upload(&before, &pack).expect("stored");
    assert!(dir.path().join(format!("{PACKS}/{}.pack", pack.id)).exists(), "as in release 0.1");
    before.use_unique_pack_names().expect("switched");
    upload(&leader(&bucket, 1), &pack).expect("stored");
    let opens: [&dyn Fn(u64) -> BlobStore; 2] = [&folder, &|term| leader(&bucket, term)];
    for open in opens {
        let old = open(2).existing_project(&project()).expect("the project");
        let name = old.list_pack_files().expect("listed")[0].name;
        old.delete_pack(name).expect("deleted");
        upload(&open(3), &pack).expect("stored again");
        old.delete_pack(name).expect("the request arrives a second time");
        assert_has(&open(4), &[pack.entries[0].id]);
    }
}

#[test]
fn store_that_is_catching_up_reports_nothing_as_lost_and_offers_nothing() {
    let bucket = TestBucket::new();
    let (old, new) = (leader(&bucket, 1), bucket.open(2));
    let seen = old.put_blob(&project(), "seen").expect("stored");
    new.index_new_packs().expect("scanned");
    let unseen = old.put_blob(&project(), "unseen").expect("stored");
    new.begin_catching_up(2);
    for is_taken_over in [false, true] {
        assert_has(&new, &[seen]);
        assert_eq!(new.find_missing(&project(), &[seen]), [seen]);
        assert!(matches!(new.has_tree(&project(), unseen), Err(StoreError::CatchingUp)));
        assert!(new.put_blob(&project(), "new").expect_err("refused").is_transient());
        if !is_taken_over {
            assert!(matches!(new.read_chunk(&project(), &unseen), Err(StoreError::CatchingUp)));
            new.take_over_writing(2).expect("takes over");
        }
    }
    new.finish_catching_up(2);
    assert_has(&new, &[unseen, new.put_blob(&project(), "new").expect("stored")]);
}
