//! Tests of what a collection without a grace period spares for attempts.

use std::sync::Arc;

use bytes::Bytes;
use runyard_proto::v1::blobs_server::Blobs as _;
use runyard_proto::v1::{FindMissingRequest, PutChunksRequest, UploadPackRequest};
use runyard_transport::{ClientIdentity, ConnectInfo};
use runyard_types::{AttemptKey, NodeName};
use tonic::Request;

use super::*;
use crate::BlobService;
use crate::service::ATTEMPT_HEADER;

const RUNNING: &str = "digits-1/train.2";
const FOR_ATTEMPTS: GracePeriod = GracePeriod { for_attempts: DAY.duration, ..NO_GRACE };

fn running() -> AttemptKey {
    AttemptKey::parse(&project(), RUNNING).expect("a key")
}

fn from_agent<T>(attempt: Option<&str>, message: T) -> Request<T> {
    let node = NodeName::new("one").expect("a name");
    let identity = ClientIdentity::Agent { node, fingerprint: Digest::of(b"") };
    let peer_addr = ([127, 0, 0, 1], 1).into();
    let mut request = Request::new(message);
    request.extensions_mut().insert(ConnectInfo { peer_addr, identity, not_after_ms: None });
    if let Some(attempt) = attempt {
        request.metadata_mut().insert(ATTEMPT_HEADER, attempt.parse().expect("a header"));
    }
    request
}

fn collect_beside(store: &Arc<BlobStore>, unfinished: Option<AttemptKey>) -> CollectReport {
    let collection = begin(store, CollectionMode::Thorough);
    collection.forget_finished_attempts(&unfinished.into_iter().collect());
    complete(store, collection, &[], FOR_ATTEMPTS)
}

#[test]
fn only_the_chunks_of_unfinished_attempts_are_spared() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for backend in [SharedBackend::folder(), SharedBackend::bucket()] {
        let store = backend.leader(1);
        let service = BlobService::new(store.clone(), Arc::new(|_, _, _, _| Ok(())));
        let chunks = [1, 2, 3, 4, 5, 6, 7].map(|byte| Chunk::new(vec![byte].into()));
        let ids = chunks.each_ref().map(|chunk| chunk.id);
        let [abandoned, of_user, of_finished, deduplicated, put, packed, of_old_agent] = chunks;
        upload_pack(&store, &[abandoned, deduplicated.clone()]);

        runtime.block_on(async {
            let project = project().to_string();
            let message = |chunk: Chunk| PutChunksRequest {
                project: project.clone(),
                chunks: vec![chunk.data],
            };
            for request in [
                Request::new(message(of_user)),
                from_agent(Some("digits-1/train.1"), message(of_finished)),
                from_agent(Some(RUNNING), message(put)),
                from_agent(None, message(of_old_agent)),
            ] {
                service.put_chunks(request).await.expect("stored");
            }

            let chunks = vec![Bytes::copy_from_slice(deduplicated.id.as_bytes())];
            let message = FindMissingRequest { project: project.clone(), chunks };
            service.find_missing(from_agent(Some(RUNNING), message)).await.expect("answered");

            let pack = pack_of(&[packed]);
            let message = tokio_stream::once(Ok(UploadPackRequest {
                project,
                pack: Bytes::copy_from_slice(pack.id.as_bytes()),
                index: pack.index.clone(),
                size_bytes: pack.size,
                offset: 0,
                data: pack.buffers.concat().into(),
            }));
            let (metadata, extensions, ()) = from_agent(Some(RUNNING), ()).into_parts();
            service.receive_pack(&metadata, &extensions, message).await.expect("stored");
        });

        // The second collection finds the chunks where the first has moved them.
        for _ in 0..2 {
            let report = collect_beside(&store, Some(running()));
            assert_eq!((report.live_bytes, report.spared_bytes), (0, 4));
        }
        assert_eq!(store.find_missing(&project(), &ids), ids[..3]);
        collect_beside(&store, None);
        assert_eq!(store.find_missing(&project(), &ids), ids);
    }
}

#[test]
fn attempt_that_is_placed_during_a_collection_is_not_forgotten() {
    let (backend, tree) = (SharedBackend::folder(), TestTree::of(&[1, 2, 3, 4, 5]));
    let store = backend.leader(1);
    let collection = begin(&store, CollectionMode::Thorough);
    let ids = tree.chunks.iter().map(|chunk| chunk.id);
    store.record_upload(&project(), &UploadOwner::Attempt(running()), ids).expect("recorded");
    tree.upload(&store, true);
    collection.forget_finished_attempts(&BTreeSet::new());
    complete(&store, collection, &[], NO_GRACE);

    collect_beside(&store, Some(running()));
    assert!(tree.is_readable(&store));
}

#[test]
fn direct_upload_of_an_attempt_is_spared() {
    let backend = SharedBackend::bucket();
    let SharedBackend::Bucket(bucket) = &backend else { unreachable!() };
    let (store, tree) = (backend.leader(1), TestTree::of(&[1]));
    let pack = pack_of(&tree.chunks);
    let begun = store.begin_direct_upload(&project(), pack.id, pack.size).expect("begun");
    let begun = begun.expect("a bucket");
    let etag = bucket.put_presigned(&begun.url, pack.buffers.concat()).expect("sent");
    let owner = UploadOwner::Attempt(running());
    store.adopt_direct_upload(&project(), pack.id, &begun.ticket, &etag, &owner).expect("stored");

    collect_beside(&store, Some(running()));
    assert!(tree.is_readable(&store));
}
