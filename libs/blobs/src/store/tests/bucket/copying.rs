//! Copies between folders and buckets.

use std::cell::Cell;

use super::*;
use crate::store::{StoreCopy, StoreFiles};

/// Writes a small put, a pack and an action object to each project. Returns the chunks.
fn fill(store: &BlobStore, projects: &[ProjectName], round: u64) -> Vec<Digest> {
    let (small, packed) = (chunk(round * 2, 50), pack_of(&[chunk(round * 2 + 1, 50)]));
    for project in projects {
        store.put_chunks(project, vec![small.clone()]).expect("written");
        let upload =
            store.upload_pack(project, packed.id, &packed.index, packed.size).expect("begun");
        upload.append(0, &packed.buffers.concat()).and_then(|()| upload.finish()).expect("stored");
        for id in [small.id, packed.entries[0].id] {
            store.put_stage_cache_entry(project, &id, b"an answer").expect("written");
        }
    }
    store.flush_stage_cache().expect("uploaded");
    vec![small.id, packed.entries[0].id]
}

#[test]
fn store_moves_through_folders_and_a_bucket_while_it_is_written() {
    let (bucket, root) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
    let folder = |name: &str| StoreFiles::folder(root.path().join(name));
    // Include project names that match the store's own directory names.
    let projects =
        ["default", "uploads", "writers"].map(|name| ProjectName::new(name).expect("ok"));
    let mut store = BlobStore::open(root.path().join("standalone")).expect("opens");
    store.raw_files().put("backups/one.backup", "a backup").expect("written");
    store.raw_files().put("group", "stays").expect("written");
    let mut kept = Vec::new();
    for (term, to) in (1..).zip([folder("shared"), bucket.files(), folder("back")]) {
        let from = store.raw_files().clone();
        let in_use = StoreCopy { from: &from, to: &to, is_source_in_use: true };
        for round in 0..2 {
            kept.extend(fill(&store, &projects, term * 10 + round));
            assert_eq!(in_use.run(|_| false).expect("stopped at once"), 0);
            assert!(in_use.run(|_| true).expect("copied") > 0);
            assert_eq!(in_use.run(|_| true).expect("copied"), 0, "all is there");
        }
        kept.extend(fill(&store, &projects, term * 10 + 2));
        drop(store);
        let seen = Cell::default();
        let record = |progress| {
            seen.set(progress);
            true
        };
        StoreCopy { is_source_in_use: false, ..in_use }.run(record).expect("copied");
        assert!(seen.get().copied_bytes == seen.get().total_bytes && seen.get().total_bytes > 0);
        assert_eq!(to.get("backups/one.backup").expect("read").expect("there"), "a backup");
        assert_eq!(
            (to.get("group").expect("asked"), to.last_writer_term().expect("asked")),
            (None, 0)
        );

        store = BlobStore::open_at(to, 1, &root.path().join("scratch")).expect("opens");
        store.take_over_writing(term).expect("takes over");
        for (project, id) in projects.iter().flat_map(|name| kept.iter().map(move |id| (name, id)))
        {
            store.get_blob(project, id).expect("it is there");
            assert_eq!(store.get_stage_cache_entry(project, id), Some(b"an answer".to_vec()));
        }
        let format = store.raw_files().get("format").expect("read").expect("there");
        assert_eq!(format, format!("runyard blobs {}\n", (term + 1).min(3)));
    }
}

#[test]
fn directories_of_the_file_system_are_not_copied() {
    let (root, to) = (tempfile::tempdir().expect("a folder"), TestBucket::new());
    let (from, to) = (StoreFiles::folder(root.path()), to.files());
    for name in ["lost+found/1", ".snapshot/hourly/group", "backups/one.backup"] {
        from.put(name, "x").expect("written");
    }
    StoreCopy { from: &from, to: &to, is_source_in_use: false }.run(|_| true).expect("copied");
    assert_eq!(to.list_dirs("").expect("listed"), ["backups"]);
}

#[test]
fn last_round_is_complete_or_fails_whichever_request_fails() {
    let bucket = TestBucket::new();
    let kept = write_in_every_way(&bucket, &leader(&bucket, 1), 1);
    for fault in [BucketFault::Refuse, BucketFault::NotFound] {
        for step in 0.. {
            let target = TestBucket::new();
            let (from, to) = (bucket.files(), target.files());
            let copy = StoreCopy { from: &from, to: &to, is_source_in_use: false };
            let is_reached = at_request(&bucket, step, move || fault);
            copy.run(|_| true).or_else(|_| copy.run(|_| true)).expect("the next round resumes");
            assert_has(&leader(&target, 1), &kept);
            if !is_reached() {
                break;
            }
        }
    }
}

/// Copies as rclone does: every file, and no empty directory.
fn copy_files(from: &StoreFiles, to: &StoreFiles, dir: &str) {
    for file in from.list(dir).expect("listed") {
        let name = format!("{dir}{}", file.name);
        to.put(&name, from.get(&name).expect("read").expect("there")).expect("written");
    }
    for name in from.list_dirs(dir).expect("listed") {
        copy_files(from, to, &format!("{dir}{name}/"));
    }
}

#[test]
fn bucket_copied_to_a_folder_is_read_and_taken_over() {
    let bucket = TestBucket::new();
    let mut kept = write_in_every_way(&bucket, &leader(&bucket, 1), 1);
    kept.extend(write_in_every_way(&bucket, &leader(&bucket, 2), 2));

    // As a standalone coordinator, in the term of the copy, and in a later one.
    for term in [None, Some(2), Some(3)] {
        let dir = tempfile::tempdir().expect("a folder");
        let copy = StoreFiles::folder(dir.path());
        copy_files(&bucket.files(), &copy, "");
        assert_has(&BlobStore::open_read_only(dir.path()).expect("opens"), &kept);

        let store = match term {
            None => BlobStore::open(dir.path()).expect("opens"),
            Some(term) => {
                let store = BlobStore::open_shared(dir.path(), term).expect("opens");
                assert!(matches!(store.take_over_writing(1), Err(StoreError::Fenced { .. })));
                store.take_over_writing(term).expect("takes over");
                store
            }
        };
        store.put_chunks(&project(), vec![chunk(99, 50)]).expect("written");
        assert_has(&store, &kept);
        assert_eq!(copy.list("writers").expect("listed"), []);
    }
}

/// Returns a bucket with the copy of a running store, in which a journal has the returned chunk.
fn copy_with_a_journal(term: Option<u64>) -> (TestBucket, [Digest; 1]) {
    let (bucket, dir) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
    let store = term.map_or_else(|| BlobStore::open(&dir), |_| BlobStore::open_shared(&dir, 7));
    let (store, small) = (store.expect("opens"), chunk(1, 50));
    store.take_over_writing(term.unwrap_or(0)).expect("takes over");
    store.put_chunks(&project(), vec![small.clone()]).expect("written");
    copy_files(store.raw_files(), &bucket.files(), "");
    (bucket, [small.id])
}

#[test]
fn folder_copied_to_a_bucket_keeps_its_journals_whichever_request_fails() {
    for term in [None, Some(2)] {
        for step in 0.. {
            let (bucket, kept) = copy_with_a_journal(term);
            assert!(bucket.files().has_blobs().expect("asked"));
            assert_has(&BlobStore::open_read_only_at(bucket.files()).expect("opens"), &kept);

            let first = bucket.open(3);
            let was_reached = at_request(&bucket, step, || BucketFault::Refuse);
            let _ = first.take_over_writing(3);
            heal(&bucket);
            assert_has(&BlobStore::open_read_only_at(bucket.files()).expect("opens"), &kept);
            assert_has(&leader(&bucket, 4), &kept);
            assert_eq!(bucket.files().list_dirs("writers").expect("listed"), [""; 0]);
            if !was_reached() {
                break;
            }
        }
    }
}

#[test]
fn fence_survives_a_copy_to_a_bucket_and_can_be_reset_there() {
    let (idle, dir) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
    let store = BlobStore::open_shared(&dir, 7).expect("opens");
    store.take_over_writing(5).expect("takes over");
    copy_files(store.raw_files(), &idle.files(), "");
    assert_eq!(idle.files().last_writer_term().expect("asked"), 5);

    let (bucket, kept) = copy_with_a_journal(Some(5));
    assert!(matches!(bucket.open(1).take_over_writing(1), Err(StoreError::Fenced { .. })));
    crate::store::reset_fence(&bucket.files()).expect("reset");
    assert_has(&leader(&bucket, 1), &kept);
}
