//! Tests of the on-disk store: interrupted uploads, corruption, crashes and concurrency.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::common::{noise, project};
use runyard_blobs::pack::{Pack, PackBuilder, PackId};
use runyard_blobs::store::{PackUpload, StoreOptions};
use runyard_blobs::tree::{TreeBuilder, TreeError};
use runyard_blobs::{BlobStore, Chunk, StoreError};
use runyard_testkit::case_step;
use runyard_types::{Digest, ProjectName};

fn open(dir: &Path) -> BlobStore {
    BlobStore::open(dir).expect("the store opens")
}

fn chunks(seed: u64, sizes: &[usize]) -> Vec<Chunk> {
    let data = |(n, &len)| Chunk::new(noise(seed * 1_000 + n as u64, len).into());
    sizes.iter().enumerate().map(data).collect()
}

fn pack_of(chunks: &[Chunk]) -> Pack {
    let mut builder = PackBuilder::new().expect("zstd has memory");
    assert!(chunks.iter().all(|chunk| builder.push(chunk)));
    builder.finish()
}

fn begin(store: &BlobStore, pack: &Pack) -> Result<PackUpload, StoreError> {
    store.upload_pack(&project(), pack.id, &pack.index, pack.size)
}

fn upload(store: &BlobStore, pack: &Pack) -> Result<u64, StoreError> {
    let upload = begin(store, pack)?;
    upload.append(0, &pack.buffers.concat())?;
    upload.finish()
}

fn assert_has(store: &BlobStore, chunks: &[Chunk]) {
    for chunk in chunks {
        let read = store.read_chunk(&project(), &chunk.id).expect("the chunk is there");
        assert_eq!(read, chunk.data);
    }
}

fn ids(chunks: &[Chunk]) -> Vec<Digest> {
    chunks.iter().map(|chunk| chunk.id).collect()
}

fn packs_dir(dir: &Path) -> PathBuf {
    dir.join("projects/default/packs")
}

fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let all = fs_err::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").path());
    all.filter(|path| path.extension().is_some_and(|e| e == extension)).collect()
}

#[test]
fn f40_pack_upload_resumes_after_interruption_at_any_message() {
    const MESSAGE: usize = 10_000;
    for restart in [false, true] {
        let dir = tempfile::tempdir().expect("a directory");
        let mut store = open(dir.path());
        for cut in 0..6 {
            let mut chunks = chunks(cut as u64, &[9_000, 20_000, 15_000]);
            chunks.push(Chunk::new(vec![cut as u8; 30_000].into()));
            let pack = pack_of(&chunks);
            let bytes = pack.buffers.concat();
            let first = begin(&store, &pack).expect("begins");
            let messages: Vec<&[u8]> = bytes.chunks(MESSAGE).collect();
            assert_eq!(messages.len(), 5);
            for (n, message) in messages.iter().take(cut).enumerate() {
                first.append((n * MESSAGE) as u64, message).expect("takes it");
            }
            drop(first);
            assert_eq!(store.find_missing(&project(), &ids(&chunks)), ids(&chunks));
            if restart {
                drop(store);
                store = open(dir.path());
            }
            let status = store.pack_status(&project(), pack.id).expect("answers");
            assert_eq!(status.received_bytes, (cut * MESSAGE).min(bytes.len()) as u64);
            assert!(!status.complete);
            let second = begin(&store, &pack).expect("goes on");
            let far = second.append(status.received_bytes + 1, b"x");
            assert!(matches!(far, Err(StoreError::UploadGap { .. })));
            if cut < 5 {
                assert!(second.finish().is_err(), "it is not whole");
            }
            // Overlap the received data, like a client that missed the last response.
            let from = status.received_bytes.saturating_sub(77) as usize;
            second.append(from as u64, &bytes[from..]).expect("takes the rest");
            assert_eq!(second.finish().expect("is whole"), 4);
            assert_eq!(second.finish().expect("the same again"), 4);
            assert_has(&store, &chunks);
            assert!(store.pack_status(&project(), pack.id).expect("answers").complete);
            // Upload the whole pack again, as after a lost response.
            drop(second);
            assert_eq!(upload(&store, &pack).expect("is whole"), 4);
        }
        assert_eq!(files(&packs_dir(dir.path()), "pack").len(), 6);
        assert_eq!(files(&dir.path().join("projects/default/uploads"), "part").len(), 0);
        drop(store);
        assert_eq!(open(dir.path()).chunk_count(&project()), 24);
    }
}

#[test]
fn f40_concurrent_uploads_of_the_same_pack_succeed() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(open(dir.path()));
    let chunks = chunks(1, &[200_000; 10]);
    let pack = pack_of(&chunks);
    let bytes = pack.buffers.concat();
    std::thread::scope(|scope| {
        for piece in [4_096, 100_000, 65_536, 1 << 20] {
            let (store, pack, bytes) = (&store, &pack, &bytes);
            scope.spawn(move || {
                let upload = begin(store, pack).expect("begins");
                for (n, data) in bytes.chunks(piece).enumerate() {
                    upload.append((n * piece) as u64, data).expect("takes it");
                }
                assert_eq!(upload.finish().expect("is whole"), 10);
            });
        }
    });
    assert_has(&store, &chunks);
    assert_eq!(files(&packs_dir(dir.path()), "pack").len(), 1);
    assert_eq!(files(&dir.path().join("projects/default/uploads"), "part").len(), 0);
}

#[test]
fn f41_corrupt_upload_is_rejected_at_the_bad_chunk_and_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let chunks = chunks(1, &[9_000, 20_000]);
    let pack = pack_of(&chunks);
    let bytes = pack.buffers.concat();
    let upload = begin(&store, &pack).expect("begins");
    let mut bad = bytes.clone();
    bad[8 + 9_000 + 5] ^= 1;
    let error = upload.append(0, &bad).expect_err("a chunk is not what it says");
    assert!(error.to_string().contains(&chunks[1].id.to_string()), "{error}");
    assert_eq!(upload.status().expect("answers").received_bytes, 0);
    // An upload does not resume from a partial file that was corrupted on disk.
    upload.append(0, &bytes[..15_000]).expect("takes it");
    drop(upload);
    let part = files(&dir.path().join("projects/default/uploads"), "part").pop().expect("a part");
    let mut there = fs_err::read(&part).expect("reads");
    there[100] ^= 1;
    fs_err::write(&part, there).expect("writes");
    let upload = begin(&store, &pack).expect("begins");
    assert_eq!(upload.status().expect("answers").received_bytes, 0);
    assert!(matches!(upload.append(15_000, &bytes[15_000..]), Err(StoreError::UploadGap { .. })));
    upload.append(0, &bytes).expect("takes it");
    assert!(store.find_missing(&project(), &ids(&chunks)).len() == 2, "not before its end");
    assert_eq!(upload.finish().expect("is whole"), 2);
    assert_has(&store, &chunks);
    // A pack ID that does not match the index.
    let id = PackId::for_pack_index(b"another");
    let named = store.upload_pack(&project(), id, &pack.index, pack.size);
    assert!(matches!(named, Err(StoreError::BadPack { .. })));
    let sized = store.upload_pack(&project(), pack.id, &pack.index, 99);
    assert!(matches!(sized, Err(StoreError::BadPack { source: Some(_), .. })));
}

#[test]
fn f40_pack_that_fails_verification_is_never_visible() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let good = chunks(1, &[5_000]);
    let pack = pack_of(&good);
    let bytes = pack.buffers.concat();
    let mut wrong = pack.clone();
    wrong.buffers = vec![b"RYPACK\x01\x00junk".as_slice().into(), bytes[12..].to_vec().into()];
    assert!(matches!(upload(&store, &wrong), Err(StoreError::BadPack { source: None, .. })));
    // The index matches the pack ID, but one chunk does not match its digest.
    let liar = Chunk { id: Digest::of(b"something else"), data: noise(9, 700).into() };
    let lying = pack_of(&[good[0].clone(), liar.clone()]);
    assert!(matches!(upload(&store, &lying), Err(StoreError::BadPack { .. })));
    let mut not_a_pack = pack.clone();
    not_a_pack.index = noise(3, 900).into();
    not_a_pack.id = PackId::for_pack_index(&not_a_pack.index);
    assert!(matches!(upload(&store, &not_a_pack), Err(StoreError::BadPack { .. })));
    let long = begin(&store, &pack).expect("begins");
    let longer = [bytes.as_slice(), b"x"].concat();
    assert!(matches!(long.append(0, &longer), Err(StoreError::BadPack { .. })));
    let huge = store.upload_pack(&project(), pack.id, &pack.index, (64 << 20) + 1);
    assert!(matches!(huge, Err(StoreError::BadPack { .. })));
    drop(long);
    assert_eq!(store.find_missing(&project(), &[good[0].id, liar.id]).len(), 2);
    assert_eq!(files(&packs_dir(dir.path()), "pack").len(), 0);
    // The valid pack is still accepted afterwards.
    assert_eq!(upload(&store, &pack).expect("is whole"), 1);
    assert_has(&store, &good);
}

#[test]
fn f41_corrupt_stored_chunk_is_reported_counts_as_missing_and_heals() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let chunks = chunks(1, &[3_000, 4_000]);
    let pack = pack_of(&chunks);
    upload(&store, &pack).expect("is whole");
    drop(store);
    let file = files(&packs_dir(dir.path()), "pack").remove(0);
    let mut bytes = fs_err::read(&file).expect("reads");
    bytes[pack.entries[0].offset as usize + 1_500] ^= 1;
    fs_err::write(&file, bytes).expect("writes");
    let store = open(dir.path());
    let error = store.read_chunk(&project(), &chunks[0].id).expect_err("is damaged");
    assert!(matches!(error, StoreError::Corrupt(id) if id == chunks[0].id), "{error}");
    assert_has(&store, &chunks[1..]);
    assert_eq!(store.find_missing(&project(), &ids(&chunks)), [chunks[0].id]);
    store.put_chunks(&project(), chunks.clone()).expect("stores it anew");
    assert_has(&store, &chunks);
    // After a restart the corrupt copy may be found first; the store then searches for the intact
    // one.
    drop(store);
    let store = open(dir.path());
    assert_has(&store, &chunks);
}

#[test]
fn read_run_batches_adjacent_chunks_and_f41_detects_corruption() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let all = chunks(1, &[60_000, 200_000, 4_000, 250_000, 250_000, 250_000, 250_000, 9_000]);
    upload(&store, &pack_of(&all[..7])).expect("is whole");
    store.put_chunks(&project(), vec![all[7].clone()]).expect("puts");
    let mut asked = ids(&all);
    asked.push(Digest::of(b"nowhere"));
    let (mut got, mut runs) = (Vec::new(), Vec::new());
    while got.len() < asked.len() {
        let run = store.read_adjacent_chunks(&project(), &asked[got.len()..]);
        runs.push(run.len());
        got.extend(run);
    }
    // Expected runs: the first mebibyte, the rest of the pack, the chunk in the journal, and the
    // missing chunk.
    assert_eq!(runs, [6, 1, 1, 1]);
    assert!(matches!(got.pop(), Some(Err(StoreError::NotFound(_)))));
    for (chunk, data) in all.iter().zip(got) {
        assert_eq!(data.expect("is there"), chunk.data);
    }
    assert_eq!(
        store.read_adjacent_chunks(&project(), &[asked[1], asked[0]]).len(),
        1,
        "not in that order"
    );
    assert!(store.read_adjacent_chunks(&project(), &[]).is_empty());
    // With one flipped byte, only that chunk is reported as corrupt.
    let path = files(&packs_dir(dir.path()), "pack").pop().expect("a pack");
    let mut bytes = fs_err::read(&path).expect("reads");
    bytes[8 + 60_000 + 77] ^= 4;
    fs_err::write(&path, bytes).expect("writes");
    let run = store.read_adjacent_chunks(&project(), &asked[..3]);
    assert_eq!(run.len(), 3);
    assert!(matches!(&run[1], Err(StoreError::Corrupt(id)) if *id == asked[1]));
    assert_eq!(*run[0].as_ref().expect("right"), all[0].data);
    assert_eq!(*run[2].as_ref().expect("right"), all[2].data);
}

#[test]
fn f41_pack_with_corrupt_index_is_quarantined() {
    let dir = tempfile::tempdir().expect("a directory");
    let chunks = chunks(1, &[3_000]);
    upload(&open(dir.path()), &pack_of(&chunks)).expect("is whole");
    let file = files(&packs_dir(dir.path()), "pack").remove(0);
    let bytes = fs_err::read(&file).expect("reads");
    fs_err::write(&file, &bytes[..bytes.len() - 1]).expect("writes");
    let store = open(dir.path());
    assert_eq!(store.find_missing(&project(), &ids(&chunks)).len(), 1);
    assert_eq!(files(&packs_dir(dir.path()), "damaged").len(), 1);
    upload(&store, &pack_of(&chunks)).expect("is taken again");
    assert_has(&store, &chunks);
}

#[test]
fn f1_a_crash_at_every_byte_of_a_journal_keeps_what_was_acknowledged() {
    let dir = tempfile::tempdir().expect("a directory");
    let chunks = chunks(1, &[50, 300, 20]);
    let journal = || packs_dir(dir.path()).join("0.journal");
    let store = open(dir.path());
    let mut ends = Vec::new();
    for chunk in &chunks {
        store.put_chunks(&project(), vec![chunk.clone()]).expect("is durable");
        ends.push(fs_err::metadata(journal()).expect("is there").len() as usize);
    }
    drop(store);
    let whole = fs_err::read(journal()).expect("reads");
    fs_err::remove_file(journal()).expect("removes");
    let around_ends = ends.iter().flat_map(|end| [end - 1, *end]);
    for len in (0..whole.len()).step_by(case_step(13)).chain(around_ends) {
        // The torn record is followed by stale data that differs from what would have been written.
        let old = [!whole.get(len).copied().unwrap_or(0); 40];
        for torn in [&whole[..len], &[&whole[..len], &old[..]].concat()] {
            let dir = tempfile::tempdir().expect("a directory");
            fs_err::create_dir_all(packs_dir(dir.path())).expect("creates");
            fs_err::write(packs_dir(dir.path()).join("0.journal"), torn).expect("writes");
            // A temporary file left by the crash.
            fs_err::write(packs_dir(dir.path()).join(".tmp-1-1"), "half").expect("writes");
            let store = open(dir.path());
            let durable = ends.iter().take_while(|&&end| end <= len).count();
            assert_has(&store, &chunks[..durable]);
            assert_eq!(store.chunk_count(&project()), durable, "cut at {len}");
            let left = fs_err::read_dir(packs_dir(dir.path())).expect("lists");
            let left = left.filter(|e| {
                let name = e.as_ref().expect("lists").file_name();
                let name = name.to_string_lossy().into_owned();
                name.starts_with(".tmp") || name.ends_with(".journal")
            });
            assert_eq!(left.count(), 0);
        }
    }
}

#[test]
fn concurrent_small_puts_share_journals_that_become_packs() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Arc::new(open(dir.path()));
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let store = store.clone();
            scope.spawn(move || {
                for n in 0..40 {
                    let own = chunks(thread * 100 + n, &[70_000]);
                    store.put_chunks(&project(), own.clone()).expect("is durable");
                    assert_has(&store, &own);
                }
            });
        }
    });
    assert_eq!(store.chunk_count(&project()), 320);
    assert_eq!(files(&packs_dir(dir.path()), "pack").len(), 1, "16 MiB became a pack");
    assert!(files(&packs_dir(dir.path()), "journal").len() <= 1);
    let all: Vec<Chunk> = (0..8)
        .flat_map(|t| (0..40).map(move |n| (t, n)))
        .flat_map(|(t, n)| chunks(t * 100 + n, &[70_000]))
        .collect();
    assert_has(&store, &all);
    drop(store);
    assert_has(&open(dir.path()), &all);
}

#[test]
fn has_tree_requires_every_chunk() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let files = chunks(1, &[100, 200_000, 50]);
    let refs: Vec<_> = files.iter().map(Chunk::reference).collect();
    let mut builder = TreeBuilder::new();
    builder.add_file(&crate::common::path("a/b"), false, &refs).expect("adds");
    builder.add_file(&crate::common::path("a/empty"), false, &[]).expect("adds");
    let tree = builder.finish().expect("encodes");
    let all: Vec<Chunk> = files.into_iter().chain(tree.chunks).collect();
    for left_out in 0..all.len() {
        let project = ProjectName::new(&format!("p{left_out}")).expect("a name");
        let mut part = all.clone();
        let last = part.remove(left_out);
        store.put_chunks(&project, part).expect("is durable");
        assert!(!store.has_tree(&project, tree.root).expect("answers"), "without {left_out}");
        store.put_chunks(&project, vec![last]).expect("is durable");
        assert!(store.has_tree(&project, tree.root).expect("answers"));
    }
    // Deduplication and existence checks are scoped to a project (A25).
    let other = ProjectName::new("other").expect("a name");
    assert_eq!(store.find_missing(&other, &ids(&all)).len(), all.len());
    assert!(!store.has_tree(&other, tree.root).expect("answers"));
}

#[test]
fn trees_merge_unless_their_paths_conflict() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let tree = |seed: u64, files: &[&str], empty: &[&str]| {
        let (data, mut builder) = (chunks(seed, &vec![100; files.len()]), TreeBuilder::new());
        for (name, chunk) in files.iter().zip(&data) {
            builder
                .add_file(&crate::common::path(name), false, &[chunk.reference()])
                .expect("adds");
        }
        empty.iter().for_each(|name| builder.add_dir(&crate::common::path(name)).expect("adds"));
        let built = builder.finish().expect("encodes");
        let all = data.into_iter().chain(built.chunks).collect();
        store.put_chunks(&project(), all).expect("is durable");
        built.root
    };
    let first = tree(1, &["shards/0", "config"], &["logs"]);
    let second = tree(2, &["shards/1"], &["logs", "logs/own"]);
    let merged = store.merge_trees(&project(), &[first, second]).expect("they share no file");
    assert!(store.has_tree(&project(), merged).expect("answers"));
    let whole = store.tree(&project(), merged).expect("reads");
    let names: Vec<&str> = whole.files.iter().map(|file| file.path.as_str()).collect();
    assert_eq!(names, ["config", "shards/0", "shards/1"]);
    assert!(whole.dirs.contains(&crate::common::path("logs/own")));

    // Conflicts: the same file twice, a file in place of a directory, and a directory in place of a
    // file.
    let original = first;
    for (name, told) in [("config", "config"), ("shards", "shards"), ("config/own", "config")] {
        let third = tree(3, &[name], &[]);
        let error = store.merge_trees(&project(), &[second, first, third]).expect_err(name);
        let StoreError::Tree(TreeError::Clash { path, first, second }) = &*error else {
            panic!("{error:?}")
        };
        // The error names the first tree that has the path.
        let earlier = usize::from(told == "config");
        assert_eq!((path.as_str(), *first, *second), (told, earlier, 2));

        // An overlay keeps the later copy aside, and an equal copy only once.
        let roots =
            [("a", original), ("b", third), ("c", original)].map(|(n, it)| (n.to_owned(), it));
        let overlay = store.overlay_trees(&project(), &roots).expect("merges");
        let hidden = store.tree(&project(), overlay.hidden.tree).expect("reads");
        assert_eq!((overlay.union.tree, overlay.union.files, hidden.files.len()), (original, 2, 1));
        assert_eq!(hidden.files[0].path.as_str(), format!("b/{name}"));
    }
}

#[test]
fn action_cache_evicts_least_recently_used_and_survives_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = StoreOptions { stage_cache_bytes_max: 3_300, ..StoreOptions::default() };
    let store = BlobStore::open_with(dir.path(), options).expect("opens");
    let key = |n: u8| Digest::of(&[n]);
    for n in 0..3 {
        store.put_stage_cache_entry(&project(), &key(n), &[n; 1_000]).expect("puts");
    }
    assert_eq!(store.get_stage_cache_entry(&project(), &key(0)), Some(vec![0; 1_000]));
    store.put_stage_cache_entry(&project(), &key(3), &[3; 1_000]).expect("puts");
    assert_eq!(
        store.get_stage_cache_entry(&project(), &key(1)),
        None,
        "the least recently used went"
    );
    assert_eq!(store.get_stage_cache_entry(&project(), &key(0)), Some(vec![0; 1_000]));
    store.put_stage_cache_entry(&project(), &key(3), &[4; 1_000]).expect("replaces");
    assert!(store.put_stage_cache_entry(&project(), &key(4), &vec![0; 2 << 20]).is_err());
    drop(store);
    let store = open(dir.path());
    assert_eq!(store.get_stage_cache_entry(&project(), &key(3)), Some(vec![4; 1_000]));
    for file in fs_err::read_dir(dir.path().join("projects/default/actions")).expect("lists") {
        let path = file.expect("lists").path();
        let mut bytes = fs_err::read(&path).expect("reads");
        bytes[500] ^= 1;
        fs_err::write(&path, bytes).expect("writes");
    }
    assert_eq!(store.get_stage_cache_entry(&project(), &key(3)), None, "a damaged one is a miss");
}

#[test]
fn store_open_rejects_second_process_and_unknown_format() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    assert!(matches!(BlobStore::open(dir.path()), Err(StoreError::InUse(_))));
    drop(store);
    fs_err::write(dir.path().join("format"), "runyard blobs 9\n").expect("writes");
    let error = BlobStore::open(dir.path()).expect_err("refuses").to_string();
    assert!(error.contains("blobs 9"), "{error}");
}

#[test]
fn empty_and_oversized_blobs_are_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    assert!(store.put_blob(&project(), Vec::new()).is_err());
    assert!(store.put_blob(&project(), vec![0; (16 << 20) + 1]).is_err());
    let id = store.put_blob(&project(), noise(1, 9 << 20)).expect("a segment fits");
    assert_eq!(store.get_blob(&project(), &id).expect("reads").len(), 9 << 20);
    let unknown = Digest::of(b"unknown");
    assert!(matches!(store.get_blob(&project(), &unknown), Err(StoreError::NotFound(_))));
}
