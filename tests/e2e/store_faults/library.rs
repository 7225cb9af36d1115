//! Tests the blob store itself against MinIO and Garage, behind a proxy that injects faults.

use std::borrow::Borrow;
use std::time::Duration;

use runyard_blobs::pack::PackBuilder;
use runyard_blobs::store::{StoreCopy, StoreFiles};
use runyard_blobs::{BlobStore, Chunk, StoreError};
use runyard_harness::{FaultProxy, ProxyFaults, S3Server, wait_for};
use runyard_s3::S3Settings;
use runyard_types::{Digest, ProjectName};

const PACKS: &str = "blobs/projects/default/packs/";

/// Repeats `call` until it succeeds. A fault of the proxy may cause only transient errors.
#[track_caller]
fn retry<T, E: Borrow<StoreError>>(mut call: impl FnMut() -> Result<T, E>) -> T {
    wait_for("a call to get through", Duration::from_secs(60), || {
        call().map_err(|error| {
            let error: &StoreError = error.borrow();
            assert!(error.is_transient(), "{error:?}");
            error.to_string()
        })
    })
}

/// Returns a chunk of 192 KiB that does not compress.
fn large_chunk(seed: u32) -> Chunk {
    let digests = (0..6 << 10).map(|n| Digest::of(format!("{seed} {n}").as_bytes()));
    Chunk::new(digests.flat_map(|digest| *digest.as_bytes()).collect())
}

fn check_store(s3: &S3Server, seed: u64) {
    let (proxy, scratch) = (FaultProxy::start(s3, seed), tempfile::tempdir().expect("a folder"));
    let (project, variables) = (ProjectName::default_project(), proxy.variables());
    let settings = S3Settings::from_variables(|name| variables.get(name).cloned());
    let settings = settings.expect("valid settings").with_retries(1);
    let location = s3.url("blobs").parse().expect("a location");
    let connect = || StoreFiles::connect(&location, &settings).expect("a client");
    let leader = |term: u64| {
        let scratch = scratch.path().join(term.to_string());
        let store = retry(|| BlobStore::open_at(connect(), term, &scratch));
        retry(|| store.take_over_writing(term));
        store
    };
    proxy.set_faults(ProxyFaults { delay_percent: 0, ..ProxyFaults::flaky() });
    retry(|| connect().probe());

    let old = leader(1);
    let mut chunks: Vec<Chunk> = (0..6).map(large_chunk).collect();
    let mut builder = PackBuilder::new().expect("a builder");
    assert!(chunks.iter().all(|chunk| builder.push(chunk)));
    let pack = builder.finish();
    retry(|| {
        let upload = old.upload_pack(&project, pack.id, &pack.index, pack.size)?;
        upload.append(0, &pack.buffers.concat()).and_then(|()| upload.finish())
    });
    for number in 0..5 {
        let small = Chunk::new(format!("small {number}").into());
        retry(|| old.put_chunks(&project, vec![small.clone()]));
        chunks.push(small);
    }
    old.put_stage_cache_entry(&project, &chunks[0].id, b"an answer").expect("kept locally");
    retry(|| old.flush_stage_cache());

    let new = leader(2);
    assert_eq!(new.get_stage_cache_entry(&project, &chunks[0].id), Some(b"an answer".to_vec()));
    let folder = StoreFiles::folder(scratch.path().join("copy"));
    retry(|| StoreCopy { from: &connect(), to: &folder, is_source_in_use: false }.run(|_| true));
    let copy = BlobStore::open(scratch.path().join("copy")).expect("a store");
    for chunk in &chunks {
        assert_eq!(retry(|| new.read_chunk(&project, &chunk.id)), chunk.data);
        assert_eq!(copy.read_chunk(&project, &chunk.id).expect("copied"), chunk.data);
    }
    assert!(proxy.faults_injected() > 0);

    proxy.set_faults(ProxyFaults::default());
    let late = old.put_blob(&project, "too late").expect_err("it was fenced");
    assert!(matches!(*late, StoreError::Fenced { term: 2, .. }), "{late}");

    let (cold, damaged) = (leader(3), &chunks[3]);
    proxy.set_faults(ProxyFaults { unavailable_percent: 100, ..ProxyFaults::default() });
    assert!(cold.read_chunk(&project, &damaged.id).expect_err("an outage").is_transient());
    assert_eq!(cold.find_missing(&project, &[damaged.id]), []);

    // The server's checksums match the changed bytes, which are in the middle of the pack.
    proxy.set_faults(ProxyFaults::default());
    let copies = s3.list(PACKS).into_iter().filter(|object| object.size == pack.size);
    copies.for_each(|object| s3.corrupt(&object.key));
    assert!(matches!(cold.read_chunk(&project, &damaged.id), Err(StoreError::Corrupt(_))));
    assert_eq!(cold.read_chunk(&project, &chunks[0].id).expect("intact"), chunks[0].data);
    cold.put_chunks(&project, vec![damaged.clone()]).expect("stored again");
    assert_eq!(leader(4).read_chunk(&project, &damaged.id).expect("healed"), damaged.data);
}

#[test]
fn store_in_minio_and_garage_survives_faults_and_takeovers_and_detects_corruption() {
    std::thread::scope(|scope| {
        scope.spawn(|| S3Server::minio().inspect(|s3| check_store(s3, 1)).map(drop));
        scope.spawn(|| S3Server::garage().inspect(|s3| check_store(s3, 2)).map(drop));
    });
}
