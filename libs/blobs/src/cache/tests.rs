//! Tests of eviction, reopening and corruption.

use super::*;
use crate::chunk::split_into_chunks;
use crate::testing::noise;

fn store(cache: &Arc<BlobCache>, seed: u64, len: usize) -> Vec<ChunkRef> {
    let chunks = split_into_chunks(noise(seed, len).into());
    let refs: Vec<ChunkRef> = chunks.iter().map(Chunk::reference).collect();
    if let Some(mut writer) = cache.writer(len as u64).expect("writes") {
        chunks.iter().for_each(|chunk| writer.write(&chunk.data).expect("writes"));
        writer.commit(&refs).expect("commits");
    }
    refs
}

#[test]
fn cache_evicts_least_recently_used_and_keeps_pinned_objects() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    let first = store(&cache, 1, 300_000);
    let second = store(&cache, 2, 300_000);
    let third = store(&cache, 3, 300_000);
    drop(cache.pin(&first).expect("it is here, and used now"));
    let held = cache.pin(&third).expect("it is here");
    let fourth = store(&cache, 4, 400_000);
    assert!(cache.pin(&second).is_none(), "the least recently used went");
    assert!(cache.pin(&first).is_some() && cache.pin(&fourth).is_some());
    assert!(cache.bytes() <= 1_000_000);
    let _more = (cache.pin(&first).expect("here"), cache.pin(&fourth).expect("here"));
    let fifth = store(&cache, 5, 400_000);
    assert!(cache.pin(&fifth).is_none(), "everything is pinned: nothing more fits");
    assert!(store(&cache, 6, 600_000).len() > 1 && cache.bytes() <= 1_000_000);
    drop(held);
    let fifth = store(&cache, 5, 300_000);
    assert!(cache.pin(&fifth).is_some() && cache.pin(&third).is_none());
}

#[test]
fn prune_evicts_old_objects_to_target_size_and_keeps_pinned() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 2_000_000).expect("opens");
    let all: Vec<_> = (1..=4).map(|seed| store(&cache, seed, 300_000)).collect();
    let held = cache.pin(&all[0]).expect("it is here");
    let (usage, would) = cache.prune(u64::MAX, 700_000, true);
    assert_eq!((usage.count, usage.bytes, usage.pinned_bytes), (4, 1_200_000, 300_000));
    assert_eq!((would, cache.bytes()), (600_000, 1_200_000), "nothing went");
    assert_eq!(cache.prune(0, 0, false).1, 0, "nothing is as old as that");
    assert_eq!(cache.prune(u64::MAX, 700_000, false).1, 600_000);
    assert!(cache.pin(&all[1]).is_none() && cache.pin(&all[2]).is_none());
    assert!(cache.pin(&all[3]).is_some(), "the most recently used");
    assert_eq!(cache.prune(u64::MAX, 0, false).1, 300_000);
    assert_eq!(cache.bytes(), 300_000, "what is in use");
    drop(held);
}

#[test]
fn reopened_cache_keeps_lru_order_and_drops_partial_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    let (old, new) = (store(&cache, 1, 300_000), store(&cache, 2, 300_000));
    let mut unfinished = cache.writer(1_000).expect("writes").expect("room");
    unfinished.write(b"half").expect("writes");
    std::mem::forget(unfinished);
    let past = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
    let file = fs::File::options().write(true).open(cache.object_path(&object_id(&old)));
    file.expect("opens").file().set_modified(past).expect("sets");
    let bytes = cache.bytes();
    drop(cache);
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    assert_eq!(cache.bytes(), bytes);
    assert_eq!(fs::read_dir(dir.path().join("tmp")).expect("lists").count(), 0);
    let (pinned, offset) =
        cache.pin_similar(&new).remove(&new[1].id).expect("its chunks are known");
    assert_eq!(offset, u64::from(new[0].len));
    assert_eq!(Digest::of(&pinned.read(offset, new[1].len).expect("reads")), new[1].id);
    drop((pinned, cache));
    let smaller = BlobCache::open(dir.path(), 400_000).expect("opens");
    assert!(smaller.pin(&old).is_none() && smaller.pin(&new).is_some());
}

#[test]
fn object_of_release_0_3_is_found_under_its_present_id() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    let chunks = store(&cache, 1, 300_000);
    let old_id = list_id(&chunks);
    cache.write_list(&old_id, &chunks).expect("writes");
    fs::rename(cache.object_path(&object_id(&chunks)), cache.object_path(&old_id)).expect("moves");

    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    assert!(cache.pin(&chunks).is_some() && cache.bytes() == 300_000);
}

#[test]
fn partial_object_of_a_killed_process_is_continued_and_can_be_erased() {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || BlobCache::open(dir.path(), 1 << 30).expect("opens");
    let chunks = Vec::from_iter((0..50).map(|n| ChunkRef { id: Digest::of(&[n]), len: 100_000 }));
    let writer = |cache: &Arc<BlobCache>| {
        cache.download_writer(&object_id(&chunks), &chunks, true).expect("opens").expect("fits")
    };
    let first = open();
    let mut killed = writer(&first);
    killed.write(&vec![1; 250_000]).expect("writes");
    assert_eq!(first.erase(&HashSet::from([chunks[1].id])), (0, 250_000));
    std::mem::forget(killed);

    let cache = open();
    assert!(cache.pin(&chunks).is_none() && cache.pin_similar(&chunks).is_empty());
    assert_eq!(writer(&cache).keep_chunks(&chunks).expect("truncates"), 2);
    assert_eq!(cache.erase(&HashSet::from([chunks[1].id])), (200_000, 0));
}

#[test]
fn f41_corrupt_cached_chunk_is_dropped_and_never_returned() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    let chunk = Chunk::new(noise(1, 4_000).into());
    cache.put(&chunk).expect("puts");
    assert_eq!(cache.get(&chunk.id), Some(chunk.data.clone()));
    let path = cache.object_path(&chunk.id);
    let mut bytes = fs::read(&path).expect("reads");
    bytes[77] ^= 4;
    fs::write(&path, bytes).expect("writes");
    assert_eq!(cache.get(&chunk.id), None);
    assert!(!path.exists() && cache.bytes() == 0);
}

#[test]
fn cache_entry_with_missing_file_is_dropped_and_can_be_stored_again() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    let chunks = store(&cache, 1, 300_000);
    let place = |pinned: &PinnedObject| {
        let to = tempfile::tempfile().expect("a file");
        pinned.copy_to(&chunks, &to, false, &|_| ())
    };
    let lose = || fs::remove_file(cache.object_path(&object_id(&chunks))).expect("removes");
    lose();
    assert!(place(&cache.pin(&chunks).expect("believed to be here")).is_err());
    assert!(cache.pin(&chunks).is_none() && cache.bytes() == 0, "no longer believed");
    store(&cache, 1, 300_000);
    place(&cache.pin(&chunks).expect("here")).expect("is whole");
    lose();
    let (pinned, offset) =
        cache.pin_similar(&chunks).remove(&chunks[1].id).expect("believed to be here");
    assert!(pinned.read(offset, chunks[1].len).is_err());
    pinned.discard();
    assert!(cache.pin(&chunks).is_none());
}

#[test]
fn full_destination_disk_does_not_evict_cached_object() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    let chunks = store(&cache, 1, 300_000);
    let full = fs::File::options().write(true).open("/dev/full").expect("opens");
    let pinned = cache.pin(&chunks).expect("here");
    assert!(pinned.copy_to(&chunks, full.file(), false, &|_| ()).is_err());
    assert!(cache.pin(&chunks).is_some());
}

#[test]
fn concurrent_eviction_and_rewrite_keeps_object_file() {
    let dir = tempfile::tempdir().expect("a directory");
    // Only three of the eight chunks fit, so each is constantly evicted and rewritten.
    let cache = BlobCache::open(dir.path(), 31_000).expect("opens");
    let chunks: Vec<Chunk> = (0..8).map(|n| Chunk::new(noise(n, 10_000).into())).collect();
    std::thread::scope(|scope| {
        for thread in 0..4 {
            let (cache, chunks) = (&cache, &chunks);
            scope.spawn(move || {
                for n in 0..400 {
                    let chunk = &chunks[(n * (thread + 1) + thread) % chunks.len()];
                    cache.put(chunk).expect("puts");
                    let here = cache.pin(&[chunk.reference()]);
                    if let Some(pinned) = here {
                        let data = pinned.read_whole().expect("what is believed is here");
                        assert_eq!(data, chunk.data);
                    }
                }
            });
        }
    });
    assert_eq!(fs::read_dir(dir.path().join("tmp")).expect("lists").count(), 0);
}

#[test]
fn copies_of_uploads_give_up_before_they_fill_the_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 1_000_000).expect("opens");
    cache.free_bytes.store(1_500, Ordering::Relaxed);
    let chunks = [1, 2].map(|seed| Chunk::new(noise(seed, 1_000).into()));
    let (mut first, mut second) = (UploadCopy::new(Some(&cache)), UploadCopy::new(Some(&cache)));
    for _ in 0..2 {
        first.push(&chunks[0]);
        second.push(&chunks[1]);
    }
    first.finish();
    second.finish();
    assert_eq!(cache.idle_bytes(), 2_000);
}

#[test]
fn upload_writes_a_cached_file_no_second_time_but_caches_one_that_starts_like_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let cache = BlobCache::open(dir.path(), 100_000_000).expect("opens");
    let upload = |chunks: &[Chunk]| {
        let mut copy = UploadCopy::new(Some(&cache));
        chunks.iter().for_each(|chunk| copy.push(chunk));
        let written_bytes = cache.writing_bytes.load(Ordering::Relaxed);
        copy.finish();

        let refs = Vec::from_iter(chunks.iter().map(Chunk::reference));
        let cached = cache.pin(&refs).expect("cached").read_whole().expect("reads");
        assert!(cached.iter().eq(chunks.iter().flat_map(|chunk| chunk.data.iter())));
        written_bytes
    };

    let [a, b, c, d] = [1, 2, 3, 4].map(|seed| Chunk::new(noise(seed, 1_000).into()));
    let checkpoint = [a.clone(), b.clone(), c];
    assert_eq!([upload(&checkpoint), upload(&checkpoint)], [3_000, 0]);
    let other_end = [a, b, d];
    assert_eq!(upload(&other_end), 3_000);
    upload(&other_end[..2]);
}
