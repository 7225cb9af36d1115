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
