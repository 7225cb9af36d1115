//! Tests of a store in a bucket, against an in-memory server that injects faults.

mod copying;
mod direct_uploads;
mod fencing;
mod reading;
mod waiting;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use runyard_types::{Digest, ProjectName};

use crate::chunk::Chunk;
use crate::pack::{Pack, PackBuilder};
use crate::store::test_bucket::{BucketFault, TestBucket};
use crate::store::{BlobStore, StoreError, UploadOwner};
use crate::testing::noise;

const PACKS: &str = "projects/default/packs";

fn project() -> ProjectName {
    ProjectName::default_project()
}

fn chunk(seed: u64, len: usize) -> Chunk {
    Chunk::new(noise(seed, len).into())
}

fn pack_of(chunks: &[Chunk]) -> Pack {
    let mut builder = PackBuilder::new().expect("zstd has memory");
    assert!(chunks.iter().all(|chunk| builder.push(chunk)));
    builder.finish()
}

fn upload(store: &BlobStore, pack: &Pack) -> Result<u64, StoreError> {
    let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size)?;
    upload.append(0, &pack.buffers.concat())?;
    upload.finish()
}

fn upload_directly(bucket: &TestBucket, store: &BlobStore, pack: &Pack) -> Result<u64, StoreError> {
    let begun = store.begin_direct_upload(&project(), pack.id, pack.size)?.expect("a bucket");
    let etag = bucket.put_presigned(&begun.url, pack.buffers.concat()).expect("sent");
    store.adopt_direct_upload(&project(), pack.id, &begun.ticket, &etag, &UploadOwner::User)
}

/// Opens the store on a new machine as the writer of `term`.
fn leader(bucket: &TestBucket, term: u64) -> BlobStore {
    let store = bucket.open(term);
    store.take_over_writing(term).expect("takes over");
    store
}

/// Writes one chunk in each way, and returns those that were acknowledged.
fn write_in_every_way(bucket: &TestBucket, store: &BlobStore, seed: u64) -> Vec<Digest> {
    let [small, relayed, direct] = [0, 1, 2].map(|n| [chunk(seed * 10 + n, 100)]);
    let outcomes = [
        (small[0].id, store.put_chunks(&project(), small.to_vec())),
        (relayed[0].id, upload(store, &pack_of(&relayed)).map(drop).map_err(Arc::new)),
        (
            direct[0].id,
            upload_directly(bucket, store, &pack_of(&direct)).map(drop).map_err(Arc::new),
        ),
    ];
    outcomes.into_iter().filter(|(_, outcome)| outcome.is_ok()).map(|(id, _)| id).collect()
}

#[track_caller]
fn assert_has(store: &BlobStore, ids: &[Digest]) {
    for id in ids {
        store.read_chunk(&project(), id).expect("what was acknowledged is there");
    }
}

/// Runs `act` just before request number `step` from now, and gives that request the fault that it
/// returns. The result tells whether the request was reached.
fn at_request(
    bucket: &TestBucket,
    step: usize,
    act: impl Fn() -> BucketFault + Send + Sync + 'static,
) -> impl Fn() -> bool {
    let seen = Arc::new(AtomicUsize::new(0));
    let counter = seen.clone();
    bucket.on_request(move |_| match counter.fetch_add(1, Ordering::SeqCst) == step {
        true => act(),
        false => BucketFault::None,
    });
    move || seen.load(Ordering::SeqCst) > step
}

fn heal(bucket: &TestBucket) {
    bucket.on_request(|_| BucketFault::None);
}

#[test]
fn probe_leaves_nothing_behind_and_fails_at_every_request() {
    let bucket = TestBucket::new();
    bucket.files().probe().expect("a good server");
    assert_eq!(bucket.files().list_dirs("").expect("listed"), [""; 0]);
    for step in 0..bucket.requests().len() - 1 {
        let _ = at_request(&bucket, step, || BucketFault::Refuse);
        let error = bucket.files().probe().expect_err("a request failed");
        assert!(error.to_string().contains("the store is unavailable"), "{step}: {error}");
    }
    let _ = at_request(&bucket, 3, || BucketFault::IgnoreRange);
    let error = bucket.files().probe().expect_err("ranges are ignored").to_string();
    assert!(error.contains("s3://bucket/blobs") && error.contains("range request"), "{error}");
}

#[test]
fn deletion_is_retried_after_a_connection_reset() {
    let bucket = TestBucket::new();
    let files = bucket.files();
    files.put("group", "a").expect("written");

    bucket.on_request(|_| BucketFault::Reset);
    let error = files.delete("group").expect_err("every attempt failed").to_string();
    assert!(error.contains("the store is unreachable"), "{error}");

    let was_reset = at_request(&bucket, 0, || BucketFault::Reset);
    files.delete("group").expect("deleted by the second attempt");
    assert!(was_reset());
    assert_eq!(files.get("group").expect("asked"), None);
}

#[test]
fn side_files_behave_alike_in_a_folder_and_a_bucket() {
    let (bucket, dir) = (TestBucket::new(), tempfile::tempdir().expect("a folder"));
    for files in [bucket.files(), crate::store::StoreFiles::folder(dir.path().join("new"))] {
        assert!(files.list("backups").expect("listed").is_empty());
        assert_eq!(files.get("group").expect("asked"), None);
        for name in ["group", "backups/b", "backups/a", "backups/old/c"] {
            files.put(name, name).expect("written");
        }
        let listed = files.list("backups").expect("listed");
        let listed: Vec<_> = listed.iter().map(|file| (file.name.as_str(), file.size)).collect();
        assert_eq!(listed, [("a", 9), ("b", 9)]);
        assert_eq!(files.list_dirs("backups").expect("listed"), ["old"]);
        files.delete("backups/a").and_then(|()| files.delete("backups/a")).expect("deleted twice");
        assert_eq!(files.get("backups/a").expect("asked"), None);
        assert!(files.get("../group").is_err() && files.put("/group", "").is_err());
        assert!(!files.has_store().expect("asked") && !files.has_blobs().expect("asked"));
    }
}

#[tokio::test]
async fn store_can_be_called_and_dropped_on_a_single_threaded_runtime() {
    let bucket = TestBucket::new();
    let id = leader(&bucket, 1).put_blob(&project(), "a blob").expect("stored");
    assert_has(&leader(&bucket, 2), &[id]);
}

#[test]
fn stage_cache_keeps_its_order_in_the_terms_of_a_restored_cluster() {
    let (bucket, key) = (TestBucket::new(), Digest::of(b"key"));
    // Where release 0.5.0 left the entries of such a term.
    let saturated = format!("projects/default/actions/{}.log", u64::MAX);
    bucket.files().put(&saturated, &b"RYACTS\x01\x00"[..]).expect("written");

    let mut latest = None;
    for term in 1_800_000_000_000_000..1_800_000_000_000_003_u64 {
        let store = leader(&bucket, term);
        assert_eq!(store.get_stage_cache_entry(&project(), &key), latest);
        store.put_stage_cache_entry(&project(), &key, &term.to_le_bytes()).expect("stored");
        store.flush_stage_cache().expect("uploaded");
        latest = Some(term.to_le_bytes().to_vec());
    }
}

#[test]
fn stage_cache_survives_a_failover_and_never_waits_for_the_bucket() {
    let bucket = TestBucket::new();
    let key = |n: u8| Digest::of(&[n]);
    let one = leader(&bucket, 1);
    one.put_stage_cache_entry(&project(), &key(1), b"old").expect("stored");
    bucket.on_request(|_| BucketFault::Refuse);
    one.put_stage_cache_entry(&project(), &key(2), b"two").expect("needs no request");
    assert_eq!(one.get_stage_cache_entry(&project(), &key(2)), Some(b"two".to_vec()));
    one.flush_stage_cache().expect_err("the bucket is down");
    heal(&bucket);
    one.flush_stage_cache().expect("uploaded");

    let two = leader(&bucket, 2);
    two.put_stage_cache_entry(&project(), &key(1), b"new").expect("stored");
    two.flush_stage_cache().expect("uploaded");
    one.put_stage_cache_entry(&project(), &key(1), b"stale").expect("it does not know yet");
    assert!(matches!(one.flush_stage_cache(), Err(StoreError::Fenced { term: 2, .. })));
    one.resign(1);
    one.list_stage_cache_entries(&project()).expect_err("only the writer has them all");

    one.take_over_writing(3).expect("takes over");
    let mut entries = one.list_stage_cache_entries(&project()).expect("listed");
    entries.sort_by(|one, other| one.1.cmp(&other.1));
    assert_eq!(entries, [(key(1), b"new".to_vec()), (key(2), b"two".to_vec())]);
}
