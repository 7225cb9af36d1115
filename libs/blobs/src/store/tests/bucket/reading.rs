//! Reads need few requests, and tell an outage from a loss.

use super::*;
use crate::tree::{RelPath, TreeBuilder};

fn pack_reads(bucket: &TestBucket) -> usize {
    let requests = bucket.requests();
    requests
        .iter()
        .filter(|request| request.method == "GET" && request.key.starts_with(PACKS))
        .count()
}

fn only_pack(bucket: &TestBucket) -> String {
    let listed = bucket.files().list(PACKS).expect("listed");
    assert_eq!(listed.len(), 1);
    format!("{PACKS}/{}", listed[0].name)
}

#[test]
fn restart_tree_walk_and_large_file_need_few_requests() {
    let bucket = TestBucket::new();
    let mut builder = TreeBuilder::new();
    let mut small: Vec<Chunk> = (0..2_000).map(|n| chunk(n, 20)).collect();
    for (n, chunk) in small.iter().enumerate() {
        let path = RelPath::parse(&format!("{}/{n}", n / 10)).expect("a path");
        builder.add_file(&path, false, &[chunk.reference()]).expect("a new path");
    }
    let tree = builder.finish().expect("a tree");
    small.extend(tree.chunks);
    let large: Vec<Chunk> = (0..100).map(|n| chunk(n, 65_000)).collect();
    let first = leader(&bucket, 1);
    for chunks in [&small, &large] {
        upload(&first, &pack_of(chunks)).expect("stored");
    }
    // The index of the many small chunks is longer than the first request for it.
    for (term, reads) in [(2, 3), (3, 0)] {
        bucket.requests();
        let store = bucket.open_on(2, "restarted");
        store.take_over_writing(term).expect("takes over");
        store.index.sync().expect("written");
        assert_eq!(pack_reads(&bucket), reads, "term {term}");
    }
    let store = bucket.open_on(2, "restarted");
    store.index_new_packs().expect("scanned");
    assert!(store.has_tree(&project(), tree.root).expect("walked"));
    assert_eq!(pack_reads(&bucket), 1);

    // A client that has every third chunk asks for the others.
    let wanted: Vec<&Chunk> =
        large.iter().enumerate().filter(|(n, _)| n % 3 != 0).map(|c| c.1).collect();
    let ids: Vec<Digest> = wanted.iter().map(|chunk| chunk.id).collect();
    let mut read = Vec::new();
    while read.len() < ids.len() {
        read.extend(
            store
                .read_adjacent_chunks(&project(), &ids[read.len()..])
                .into_iter()
                .map(|r| r.expect("read")),
        );
    }
    assert!(read.iter().zip(&wanted).all(|(data, chunk)| *data == chunk.data));
    assert_eq!(pack_reads(&bucket), 2);
    // Some of these cross a block boundary.
    assert_has(&store, &ids);
}

#[test]
fn outage_is_never_reported_as_a_missing_chunk() {
    for fault in [BucketFault::Refuse, BucketFault::NotFound] {
        let bucket = TestBucket::new();
        let chunks = [chunk(1, 100), chunk(2, 100)];
        let ids = [chunks[0].id, chunks[1].id];
        upload(&leader(&bucket, 1), &pack_of(&chunks)).expect("stored");
        let (follower, store) = (bucket.open(3), leader(&bucket, 2));
        follower.index_new_packs().expect("scanned");
        bucket.on_request(move |_| fault);
        for store in [&store, &follower] {
            let errors = [
                store.read_chunk(&project(), &ids[0]).expect_err("down"),
                store.read_adjacent_chunks(&project(), &ids).remove(0).expect_err("down"),
                store.has_tree(&project(), ids[0]).expect_err("down"),
                store.check_reachable().expect_err("down"),
            ];
            assert!(errors.iter().all(StoreError::is_transient), "{errors:?}");
        }
        follower.index_new_packs().expect_err("down");
        heal(&bucket);
        assert_has(&store, &ids);
        assert_has(&follower, &ids);
    }
}

#[test]
fn changed_truncated_or_deleted_object_is_corrupt_until_it_is_uploaded_again() {
    let chunks = [chunk(1, 600_000), chunk(2, 1_000)];
    let (pack, id) = (pack_of(&chunks), chunks[1].id);
    let whole = pack.buffers.concat();
    let mut changed = whole.clone();
    changed[600_500] ^= 1;
    for damaged in [Some(&changed[..]), Some(&whole[..600_500]), Some(&whole[..9]), Some(&[]), None]
    {
        let bucket = TestBucket::new();
        let store = leader(&bucket, 1);
        upload(&store, &pack).expect("stored");
        let (files, name) = (bucket.files(), only_pack(&bucket));
        damaged
            .map_or_else(|| files.delete(&name), |data| files.put(&name, data.to_vec()))
            .expect("done");
        let fresh =
            BlobStore::open_read_only_at(bucket.files()).expect("damage does not prevent opening");
        assert!(!fresh.read_chunk(&project(), &id).expect_err("damaged").is_transient());
        assert!(matches!(store.read_chunk(&project(), &id), Err(StoreError::Corrupt(_))));
        assert_eq!(store.find_missing(&project(), &[id]), [id]);
        upload(&store, &pack).expect("stored again");
        assert_has(&store, &[id]);
        assert_has(&leader(&bucket, 2), &[id, chunks[0].id]);
    }
}

#[test]
fn readers_follow_a_chunk_that_the_writer_has_moved() {
    let bucket = TestBucket::new();
    let moved = chunk(1, 100);
    let old = leader(&bucket, 1);
    upload(&old, &pack_of(&[chunk(2, 600_000), moved.clone()])).expect("stored");
    let (follower, view) =
        (bucket.open(3), BlobStore::open_read_only_at(bucket.files()).expect("a view"));
    follower.index_new_packs().expect("scanned");
    let name = only_pack(&bucket);
    upload(&leader(&bucket, 2), &pack_of(std::slice::from_ref(&moved))).expect("stored");
    bucket.files().delete(&name).expect("deleted");
    assert_has(&follower, &[moved.id]);
    assert_has(&view, &[moved.id]);
    assert!(matches!(old.read_chunk(&project(), &moved.id), Err(StoreError::Fenced { .. })));
}
