//! Tests of the reserve, on a small disk.

use super::*;
use crate::store::StoreError;
use crate::testing::noise;

fn chunk(seed: u64) -> Chunk {
    Chunk::new(noise(seed, 32 << 10).into())
}

/// Sends a pack, and leaves its upload to the caller.
fn send(store: &BlobStore, chunks: &[Chunk]) -> Result<crate::store::PackUpload, StoreError> {
    let pack = pack_of(chunks);
    let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size)?;
    upload.append(0, &pack.buffers.concat()).map(|()| upload)
}

#[test]
fn full_store_is_taken_over_and_compacted() {
    runyard_harness::with_disks(|disks| {
        let top = tempfile::tempdir().expect("a folder");
        let dir = tempfile::tempdir_in(top.path()).expect("a folder");
        let _disk = disks.put(dir.path(), 4);
        let backend = SharedBackend::Folder(dir);
        let store = backend.leader(1);
        let mut live = vec![store.put_blob(&project(), chunk(1).data).expect("journalled")];
        // Half of each pack is live, so all copies together exceed the reserve.
        let refusal = (1..1_000).find_map(|i| {
            let chunks = [chunk(10 * i), chunk(10 * i + 5)];
            let stored = send(&store, &chunks).and_then(|upload| upload.finish());
            stored.map(|_| live.push(chunks[0].id)).err()
        });
        assert!(refusal.expect("the disk is small").is_full());
        store.put_blob(&project(), chunk(3).data).expect("small puts continue");
        let refusal = store.put_chunks(&project(), (0..20).map(|i| chunk(10 * i + 7)).collect());
        assert!(refusal.expect_err("over half of the reserve").is_full());
        drop(store);

        let store = backend.leader(2);
        let mut collection = begin(&store, CollectionMode::Thorough);
        live.iter().for_each(|id| collection.mark(*id, RootShape::Blob, true).expect("marked"));
        assert!(complete(&store, collection, &[], NO_GRACE).freed_bytes > 1 << 20);
        assert!(live.iter().all(|id| store.read_chunk(&project(), id).is_ok()));

        drop(send(&store, &[chunk(3)]).expect("there is space again"));
        let report = begin(&store, CollectionMode::Thorough).finish().expect("finished");
        assert!(report.freed_bytes > 32 << 10, "the abandoned upload is removed: {report:?}");
    });
}
