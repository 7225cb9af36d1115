//! Fails each request of a collection in a bucket in turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt as _;
use tokio_util::sync::CancellationToken;

use crate::store::BlobStore;
use crate::store::collect::fixture::{SharedBackend, TestTree, collect, project, stored_copies};
use crate::store::collect::{CollectError, CollectionMode, GracePeriod, RootShape};
use crate::store::test_bucket::BucketFault;

fn try_collect(store: &Arc<BlobStore>, live: &TestTree) -> Result<(), CollectError> {
    let turn = store.acquire_collection_permit().now_or_never().expect("no other runs")?;
    let (mode, stop) = (CollectionMode::Thorough, CancellationToken::new());
    let mut collection = store.begin_collection(turn, &project(), mode, stop)?;
    collection.mark(live.root, RootShape::Tree, true)?;
    collection.plan(GracePeriod::default())?;
    while collection.copy_next_batch()? {
        store.delete_condemned(&project(), &collection.evict()?)?;
    }
    Ok(())
}

/// Runs a collection whose request number `failing` gets `fault`. Returns whether it sent that many.
fn survives(fault: BucketFault, failing: usize) -> bool {
    let (backend, live) = (SharedBackend::bucket(), TestTree::of(&[1, 4]));
    let uploader = backend.leader(1);
    for tree in [&TestTree::of(&[1, 2]), &TestTree::of(&[3]), &live] {
        tree.upload(&uploader, true);
    }
    // Its caches are empty, so marking reads from the bucket.
    let store = backend.leader(2);
    let SharedBackend::Bucket(bucket) = &backend else { unreachable!("it is a bucket") };
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&sent);
    bucket.on_request(move |_| match counter.fetch_add(1, Ordering::Relaxed) == failing {
        true => fault,
        false => BucketFault::None,
    });
    let first = try_collect(&store, &live);
    bucket.on_request(|_| BucketFault::None);
    let case = format!("{fault:?} at request {failing}: {first:?}");
    assert!(live.is_readable(&store), "{case}");
    try_collect(&store, &live).expect(&case);

    let successor = backend.leader(3);
    assert!(live.is_readable(&successor), "{case}");
    collect(&successor, &[&live], GracePeriod::default());
    assert_eq!(stored_copies(&successor), live.chunks.len(), "{case}");
    sent.load(Ordering::Relaxed) > failing
}

#[test]
fn failed_request_loses_nothing_and_later_collections_finish_the_work() {
    for fault in [BucketFault::Refuse, BucketFault::LoseAnswer, BucketFault::NotFound] {
        let requests = (0..).take_while(|failing| survives(fault, *failing)).count();
        assert!(requests >= 8, "a collection sent only {requests} requests");
    }
}
