//! Tests that corruption, newer formats and I/O errors never make the store lose intact data.

use std::path::{Path, PathBuf};

use crate::common::{noise, project};
use runyard_blobs::pack::{Pack, PackBuilder, PackId};
use runyard_blobs::store::StoreOptions;
use runyard_blobs::tree::{DirEntry, DirEntryKind, encode_dir};
use runyard_blobs::{BlobStore, Chunk, StoreError};
use runyard_testkit::case_step;
use runyard_types::Digest;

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

fn upload(store: &BlobStore, pack: &Pack) -> Result<u64, StoreError> {
    let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size)?;
    upload.append(0, &pack.buffers.concat())?;
    upload.finish()
}

fn ids(chunks: &[Chunk]) -> Vec<Digest> {
    chunks.iter().map(|chunk| chunk.id).collect()
}

fn assert_has(store: &BlobStore, chunks: &[Chunk]) {
    for chunk in chunks {
        let read = store.read_chunk(&project(), &chunk.id).expect("the chunk is there");
        assert_eq!(read, chunk.data);
    }
}

fn packs_dir(dir: &Path) -> PathBuf {
    dir.join("projects/default/packs")
}

fn pack_path(dir: &Path, pack: PackId) -> PathBuf {
    packs_dir(dir).join(format!("{pack}.pack"))
}

fn names(dir: &Path) -> Vec<String> {
    let all = fs_err::read_dir(dir).expect("lists");
    let mut names: Vec<String> =
        all.map(|entry| entry.expect("lists").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

fn change(path: &Path, how: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs_err::read(path).expect("reads");
    how(&mut bytes);
    fs_err::write(path, bytes).expect("writes");
}

/// Replaces `path` with a symlink loop, so that opening it fails with an error that does not imply
/// corruption. Returns the original file's new path.
fn unreadable(path: &Path) -> PathBuf {
    let aside = path.with_extension("elsewhere");
    fs_err::rename(path, &aside).expect("renames");
    fs_err::os::unix::fs::symlink(path, path).expect("links");
    aside
}

fn readable(path: &Path, aside: &Path) {
    fs_err::remove_file(path).expect("removes");
    fs_err::rename(aside, path).expect("renames");
}

#[test]
fn f41_unreadable_pack_fails_store_open_and_nothing_is_quarantined() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two) = (chunks(1, &[3_000]), chunks(2, &[3_000]));
    let (pack, other) = (pack_of(&one), pack_of(&two));
    let store = open(dir.path());
    upload(&store, &pack).expect("is whole");
    upload(&store, &other).expect("is whole");
    drop(store);
    // The other pack is corrupt. It must not be quarantined while the store fails to open.
    let (path, damaged) = (pack_path(dir.path(), pack.id), pack_path(dir.path(), other.id));
    change(&damaged, |bytes| bytes.truncate(2_000));
    let aside = unreadable(&path);
    let before = names(&packs_dir(dir.path()));
    let error = BlobStore::open(dir.path()).expect_err("a pack cannot be read");
    assert!(matches!(&error, StoreError::Unreadable { path: named, .. } if *named == path));
    let text = error.to_string();
    assert!(text.contains(&*path.to_string_lossy()) && text.contains("ulimit -n"), "{text}");
    assert_eq!(names(&packs_dir(dir.path())), before, "nothing was moved");
    readable(&path, &aside);
    // Set a newer format version in both header and footer.
    let len = pack.size as usize;
    let version = |header: u8, footer: u8| {
        change(&path, |bytes| (bytes[6], bytes[len - 8]) = (header, footer));
    };
    version(2, 2);
    let error = BlobStore::open(dir.path()).expect_err("a pack is newer");
    assert!(
        matches!(&error, StoreError::NewerFormat { path: named, version: 2 } if *named == path)
    );
    let text = error.to_string();
    assert!(text.contains(&*path.to_string_lossy()) && text.contains("upgrade"), "{text}");
    assert!(path.exists() && damaged.exists(), "nothing was moved");
    version(1, 1);
    let store = open(dir.path());
    assert_has(&store, &one);
    assert_eq!(store.find_missing(&project(), &ids(&two)), ids(&two));
    assert!(damaged.with_extension("damaged").exists());
    drop(store);
    // A flipped bit in one of the two counts as corruption, not as a newer format.
    for (header, footer) in [(3, 1), (1, 3)] {
        version(header, footer);
        assert_eq!(open(dir.path()).chunk_count(&project()), 0);
        fs_err::rename(path.with_extension("damaged"), &path).expect("was set aside");
    }
}

/// Writes a journal with one put per chunk. Returns its path and the end offset of each record.
fn journal(dir: &Path, chunks: &[Chunk]) -> (PathBuf, Vec<usize>) {
    let (store, path) = (open(dir), packs_dir(dir).join("0.journal"));
    let mut ends = Vec::new();
    for chunk in chunks {
        store.put_chunks(&project(), vec![chunk.clone()]).expect("is durable");
        ends.push(fs_err::metadata(&path).expect("is there").len() as usize);
    }
    (path, ends)
}

#[test]
fn f41_corrupt_journal_byte_loses_only_its_own_record() {
    let chunks = chunks(1, &[50, 300, 20]);
    let dir = tempfile::tempdir().expect("a directory");
    let (path, ends) = journal(dir.path(), &chunks);
    let whole = fs_err::read(path).expect("reads");
    // Corrupt every byte of the first two record headers, and a sample of the rest.
    for at in (0..150).step_by(case_step(3)).chain((150..whole.len()).step_by(11)) {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir_all(packs_dir(dir.path())).expect("creates");
        let mut rotten = whole.clone();
        rotten[at] ^= 0x40;
        fs_err::write(packs_dir(dir.path()).join("0.journal"), rotten).expect("writes");
        if at == 6 {
            // The version byte: refusing to open is safer than treating it as corruption.
            assert!(matches!(BlobStore::open(dir.path()), Err(StoreError::NewerFormat { .. })));
            continue;
        }
        let hit = ends.iter().position(|&end| at < end).filter(|_| at >= 8);
        let store = open(dir.path());
        for (n, chunk) in chunks.iter().enumerate() {
            let read = store.read_chunk(&project(), &chunk.id);
            assert_eq!(read.is_ok(), hit != Some(n), "chunk {n}, byte {at}");
        }
        assert!(packs_dir(dir.path()).join("0.damaged").exists(), "byte {at}");
        // The lost chunk counts as missing and can be stored again.
        store.put_chunks(&project(), chunks.clone()).expect("is durable");
        assert_has(&store, &chunks);
    }
}

#[test]
fn f41_newer_or_unreadable_journal_fails_store_open_and_is_kept() {
    let dir = tempfile::tempdir().expect("a directory");
    let chunks = chunks(1, &[50, 300]);
    let (path, _) = journal(dir.path(), &chunks);
    change(&path, |bytes| bytes[6] = 2);
    // Nothing may change: no earlier journal is packed, and no corrupt pack is quarantined.
    let junk = pack_path(dir.path(), PackId::for_pack_index(b"junk"));
    fs_err::write(&junk, b"junk").expect("writes");
    let before = names(&packs_dir(dir.path()));
    let error = BlobStore::open(dir.path()).expect_err("a journal is newer");
    assert!(
        matches!(&error, StoreError::NewerFormat { path: named, version: 2 } if *named == path)
    );
    assert!(error.to_string().contains("0.journal"), "{error}");
    assert_eq!(names(&packs_dir(dir.path())), before);
    change(&path, |bytes| bytes[6] = 1);
    let aside = unreadable(&path);
    let error = BlobStore::open(dir.path()).expect_err("a journal cannot be read");
    assert!(error.to_string().contains("0.journal"), "{error}");
    readable(&path, &aside);
    assert_has(&open(dir.path()), &chunks);
}

#[test]
fn f41_read_error_does_not_drop_chunk_from_index() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let chunks = chunks(1, &[3_000, 4_000]);
    let pack = pack_of(&chunks);
    upload(&store, &pack).expect("is whole");
    let path = pack_path(dir.path(), pack.id);
    let aside = unreadable(&path);
    for _ in 0..2 {
        let error = store.read_chunk(&project(), &chunks[0].id).expect_err("cannot be read");
        assert!(matches!(&error, StoreError::Io { path: named, .. } if *named == path), "{error}");
        let run = store.read_adjacent_chunks(&project(), &ids(&chunks));
        assert!(matches!(run.as_slice(), [Err(StoreError::Io { .. })]));
    }
    assert!(store.find_missing(&project(), &ids(&chunks)).is_empty());
    readable(&path, &aside);
    assert_has(&store, &chunks);
    // A chunk whose file was deleted is really lost.
    drop(store);
    let store = open(dir.path());
    fs_err::remove_file(&path).expect("removes");
    let error = store.read_chunk(&project(), &chunks[0].id).expect_err("is gone");
    assert!(matches!(error, StoreError::Corrupt(_)), "{error}");
    assert_eq!(store.find_missing(&project(), &ids(&chunks)), [chunks[0].id]);
}

#[test]
fn f41_unmounted_store_directory_does_not_drop_chunk_from_index() {
    let root = tempfile::tempdir().expect("a directory");
    let [dir, aside] = ["blobs", "aside"].map(|name| root.path().join(name));
    let store = open(&dir);
    let chunks = chunks(1, &[3_000, 4_000]);
    upload(&store, &pack_of(&chunks)).expect("is whole");
    // Simulate an unmounted file system, first without and then with an empty directory in its
    // place.
    fs_err::rename(&dir, &aside).expect("renames");
    for _ in 0..2 {
        let error = store.read_chunk(&project(), &chunks[0].id).expect_err("nothing is seen");
        assert!(error.is_transient(), "{error}");
        fs_err::create_dir_all(&dir).expect("creates");
    }
    assert!(store.find_missing(&project(), &ids(&chunks)).is_empty());
    fs_err::remove_dir(&dir).expect("it is empty");
    fs_err::rename(&aside, &dir).expect("renames");
    assert_has(&store, &chunks);
}

#[test]
fn f41_tree_is_not_reported_missing_while_a_pack_is_unreadable() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let mut nodes = Vec::new();
    let root = encode_dir(&[], &mut nodes).expect("encodes");
    let first = pack_of(&nodes);
    let second = pack_of(&[nodes.clone(), chunks(1, &[3_000])].concat());
    upload(&store, &first).expect("is whole");
    upload(&store, &second).expect("is whole");
    assert!(store.has_tree(&project(), root).expect("answers"));
    drop(store);
    let store = open(dir.path());
    // Corrupt the copy in each pack in turn, because the read order is unspecified.
    let paths = [first.id, second.id].map(|pack| pack_path(dir.path(), pack));
    let flip = |path: &Path| change(path, |bytes| bytes[8] ^= 1);
    for (damaged, other) in [(0, 1), (1, 0)] {
        flip(&paths[damaged]);
        let aside = unreadable(&paths[other]);
        for _ in 0..2 {
            let error = store.has_tree(&project(), root).expect_err("nobody can say");
            assert!(error.is_transient(), "{error}");
            assert!(store.find_missing(&project(), &[root]).is_empty());
        }
        readable(&paths[other], &aside);
        assert!(store.has_tree(&project(), root).expect("answers"));
        flip(&paths[damaged]);
    }
    paths.iter().for_each(|path| flip(path));
    assert!(!store.has_tree(&project(), root).expect("it is lost indeed"));
    assert_eq!(store.find_missing(&project(), &[root]), [root]);
}

#[test]
fn f41_corrupt_pack_can_be_uploaded_again() {
    for read_first in [vec![0], vec![0, 1]] {
        let dir = tempfile::tempdir().expect("a directory");
        let store = open(dir.path());
        let chunks = chunks(1, &[3_000, 4_000, 5_000]);
        let pack = pack_of(&chunks);
        upload(&store, &pack).expect("is whole");
        assert_has(&store, &chunks);
        change(&pack_path(dir.path(), pack.id), |bytes| {
            for entry in &pack.entries[..2] {
                bytes[entry.offset as usize + 1_500] ^= 1;
            }
        });
        assert!(store.pack_status(&project(), pack.id).expect("answers").complete, "not known yet");
        for n in read_first {
            assert!(store.read_chunk(&project(), &chunks[n].id).is_err());
        }
        let status = store.pack_status(&project(), pack.id).expect("answers");
        assert_eq!((status.complete, status.received_bytes), (false, 0));
        assert_has(&store, &chunks[2..]);
        assert_eq!(upload(&store, &pack).expect("is taken again"), 3);
        assert!(store.pack_status(&project(), pack.id).expect("answers").complete);
        // The upload also repairs chunks whose corruption had not been detected.
        assert_has(&store, &chunks);
        assert_eq!(names(&packs_dir(dir.path())), [format!("{}.pack", pack.id)]);
        drop(store);
        assert_has(&open(dir.path()), &chunks);
    }
}

#[test]
fn f40_bad_partial_upload_does_not_block_correct_pack_upload() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut store = open(dir.path());
    store.put_chunks(&project(), chunks(2, &[100])).expect("the project is there");
    let pack = pack_of(&chunks(1, &[9_000]));
    let bytes = pack.buffers.concat();
    // Two bad partial uploads: one longer than the pack, and one with different content from the
    // start.
    for part in [[&bytes[..], b"more"].concat(), noise(5, 15_000)] {
        drop(store);
        let name = format!("projects/default/uploads/{}.part", pack.id);
        fs_err::write(dir.path().join(name), part).expect("writes");
        store = open(dir.path());
        let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size);
        let upload = upload.expect("begins");
        assert_eq!(upload.status().expect("answers").received_bytes, 0);
    }
    assert_eq!(upload(&store, &pack).expect("is whole"), 1);
    assert_has(&store, &chunks(1, &[9_000]));
}

#[test]
fn f40_partial_uploads_stay_within_their_disk_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let options = StoreOptions { partial_upload_bytes_max: 25_000, ..StoreOptions::default() };
    let store = BlobStore::open_with(dir.path(), options).expect("opens");
    let pack = |n: u64| pack_of(&chunks(n, &[60_000]));
    let begin = |n: u64| {
        let pack = pack(n);
        let upload = store.upload_pack(&project(), pack.id, &pack.index, pack.size);
        let upload = upload.expect("begins");
        upload.append(0, &pack.buffers.concat()[..10_000]).expect("takes it");
        upload
    };
    let uploads = dir.path().join("projects/default/uploads");
    let bytes = || -> u64 {
        let all = fs_err::read_dir(&uploads).expect("lists");
        all.map(|file| file.expect("lists").metadata().expect("stats").len()).sum()
    };
    let busy: Vec<_> = (0..4).map(begin).collect();
    assert_eq!(bytes(), 40_000, "what somebody sends is not counted");
    for n in 10..20 {
        drop(begin(n));
        assert!(bytes() <= 40_000 + 25_000, "{} bytes after {n}", bytes());
    }
    drop(busy);
    assert_eq!(bytes(), 20_000);
    // The newest partial upload can still be resumed.
    let left = store.pack_status(&project(), pack(19).id).expect("answers");
    assert_eq!(left.received_bytes, 10_000);
}

/// Earlier versions named packs by the SHA-256 of the whole file. Reading a pack must not depend on
/// its name.
#[test]
fn pack_with_legacy_file_name_is_read_and_kept() {
    let dir = tempfile::tempdir().expect("a directory");
    let chunks = chunks(1, &[3_000, 4_000]);
    let pack = pack_of(&chunks);
    upload(&open(dir.path()), &pack).expect("is whole");
    let old = packs_dir(dir.path()).join(format!("{}.pack", "5a".repeat(32)));
    fs_err::rename(pack_path(dir.path(), pack.id), &old).expect("renames");
    let store = open(dir.path());
    assert_has(&store, &chunks);
    // Uploading the same pack again under its new name is harmless.
    assert_eq!(upload(&store, &pack).expect("is taken"), 2);
    drop(store);
    assert_has(&open(dir.path()), &chunks);
    assert!(old.exists());
}

#[test]
fn a12_submitted_tree_is_checked_against_limits_without_expanding_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let mut nodes = Vec::new();
    let mut root = encode_dir(&[], &mut nodes).expect("encodes");
    let mut roots = Vec::new();
    for _ in 0..60 {
        let twice =
            ["a", "b"].map(|name| DirEntry { name: name.into(), kind: DirEntryKind::Dir(root) });
        root = encode_dir(&twice, &mut nodes).expect("encodes");
        roots.push(root);
    }
    store.put_chunks(&project(), nodes).expect("is durable");
    assert!(store.has_tree(&project(), roots[9]).expect("a thousand paths are none too many"));
    for levels in [22, 23, 24, 60] {
        let found = store.has_tree(&project(), roots[levels - 1]);
        assert!(matches!(found, Err(StoreError::Tree(_))), "{levels}: {found:?}");
    }
}
