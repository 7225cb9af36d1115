//! Tests that no restart, stale database, damage or write failure changes an answer of the index.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use runyard_testkit::wait_for;
use runyard_types::ProjectName;

use super::database::DATABASE_FILE;
use super::*;
use crate::pack::{ChunkEncoding, pack_size};
use crate::store::BlobStore;

const BUFFER_RECORDS: usize = 16;

/// The packs of a store that has no files.
#[derive(Debug, Default)]
struct FakePacks(Mutex<BTreeMap<PackName, Vec<PackEntry>>>);

impl PackSource for FakePacks {
    fn entries(&self, packs: &[PackName]) -> Result<Vec<Option<Vec<PackEntry>>>, StoreError> {
        Ok(packs.iter().map(|pack| self.0.lock().unwrap().get(pack).cloned()).collect())
    }
}

fn id(number: u32) -> Digest {
    Digest::of(&number.to_le_bytes())
}

/// Returns a pack of 20 chunks, five of which are also in the next pack.
fn pack(number: u32) -> (PackName, Vec<PackEntry>) {
    let encoding = ChunkEncoding::Raw;
    let entry = |n| PackEntry { id: id(n), offset: n, stored_len: 1, raw_len: 1, encoding };
    let name = PackName::plain(PackId::for_pack_index(&number.to_le_bytes()));
    (name, (number * 15..number * 15 + 20).map(entry).collect())
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

struct Fixture {
    index: ChunkIndex,
    packs: Arc<FakePacks>,
    /// The number of packs that the database lacked.
    scanned: usize,
}

impl Fixture {
    /// Opens the index in `dir`, and scans a store that has the packs with these `numbers`.
    fn open(dir: &Path, numbers: std::ops::Range<u32>) -> Self {
        let stored: BTreeMap<_, _> = numbers.map(pack).collect();
        let packs = Arc::new(FakePacks(Mutex::new(stored.clone())));
        let store = StoreIndex::open(Some(dir.to_owned()), BUFFER_RECORDS);
        let index = ChunkIndex::new(&store, "one", packs.clone());
        let (size, modified) = (pack_size(20, 20), SystemTime::UNIX_EPOCH);
        let listed: Vec<_> = stored.keys().map(|&name| PackFile { name, size, modified }).collect();
        index.confirm_packs(&listed);

        let (mut loader, mut scanned) = (PackLoader::new(&index), 0);
        for (name, entries) in stored.iter().filter(|(name, _)| !index.knows_pack(**name)) {
            loader.add(*name, entries).unwrap();
            scanned += 1;
        }
        loader.finish().unwrap();
        Self { index, packs, scanned }
    }

    fn upload(&self, number: u32) {
        let (name, entries) = pack(number);
        self.packs.0.lock().unwrap().insert(name, entries.clone());
        self.index.add_pack(name, &entries);
    }

    /// Asserts that lookups and a listing find exactly the stored chunks, unless they fail.
    fn check(&self) -> Result<(), StoreError> {
        let packs = self.packs.0.lock().unwrap().clone();
        let stored: BTreeMap<_, _> = packs.values().flatten().map(|e| (e.id, *e)).collect();
        for id in (0..500).map(id) {
            assert_eq!(self.index.find(&id)?.map(|(_, entry)| entry), stored.get(&id).copied());
        }

        let mut listed: Vec<Digest> = Vec::new();
        loop {
            let page = self.index.chunks_after(listed.last().copied(), 50)?;
            listed.extend(page.iter().map(|(id, ..)| *id));
            if page.len() < 50 {
                break;
            }
        }
        assert!(listed.iter().eq(stored.keys()));
        assert!(self.index.missing(&listed)?.is_empty());
        Ok(())
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.index.store.close();
    }
}

#[test]
fn restart_reads_only_new_packs_and_claims_no_chunk_of_a_deleted_one() {
    let dir = temp_dir();
    // Another leader adds and deletes packs, and then a backup of the store is restored.
    for (numbers, scanned) in [(0..20, 20), (0..20, 0), (10..30, 10), (0..12, 10), (0..0, 0)] {
        let fixture = Fixture::open(dir.path(), numbers);
        fixture.check().unwrap();
        assert_eq!(fixture.scanned, scanned);
        assert!(fixture.index.store.catalog().buffer.is_empty());
    }
}

#[test]
fn size_counts_each_chunk_once() {
    let dir = temp_dir();
    let wait_for_size = |index: &ChunkIndex, expected: u64| {
        wait_for("the count", Duration::from_secs(10), || {
            let bytes = index.bytes();
            if bytes == expected { Ok(()) } else { Err(format!("{bytes} bytes")) }
        });
    };
    wait_for_size(&Fixture::open(dir.path(), 0..20).index, 305);

    let fixture = Fixture::open(dir.path(), 0..20);
    let index = &fixture.index;
    index.count_duplicates();
    fixture.upload(20);
    wait_for_size(index, 320);

    let (name, entries) = pack(5);
    assert_eq!(index.evict(0, name, &entries, |_, _| false).unwrap(), Some(true));
    assert_eq!(index.bytes(), 310);
    index.add_pack(name, &entries.repeat(2));
    assert_eq!(index.bytes(), 320);
    index.drop_packs(&[name].into());
    wait_for_size(index, 310);
}

#[test]
fn index_that_was_sorted_in_files_has_every_chunk() {
    let dir = temp_dir();
    let fixture = Fixture::open(dir.path(), 0..0);
    let mut loader = PackLoader::new(&fixture.index);
    for (name, mut entries) in (0..120).map(pack) {
        for entry in &mut entries {
            // All go to one partition, and many share a key.
            let mut bytes = *entry.id.as_bytes();
            bytes[..4].fill(0);
            entry.id = Digest::from_bytes(bytes);
        }
        loader.add(name, &entries).unwrap();
        fixture.packs.0.lock().unwrap().insert(name, entries);
    }
    loader.finish().unwrap();
    fixture.check().unwrap();
}

#[test]
fn chunks_stay_visible_while_the_buffer_is_written_and_only_to_their_project() {
    let dir = temp_dir();
    let fixture = Fixture::open(dir.path(), 0..0);
    for number in 0..10 {
        fixture.upload(number);
        fixture.check().unwrap();
    }

    let mut other = ChunkIndex::new(&fixture.index.store, "other", fixture.packs.clone());
    other.tag = fixture.index.tag;
    assert_eq!(other.missing(&[id(0)]).unwrap(), [id(0)]);
    assert!(other.chunks_after(None, 10).unwrap().is_empty());
}

#[test]
fn damaged_files_of_a_killed_process_give_no_wrong_answer_and_are_rebuilt() {
    let original = temp_dir();
    let running = Fixture::open(original.path(), 0..12);
    let files = [DATABASE_FILE.to_owned(), format!("{DATABASE_FILE}-wal")]
        .map(|name| (fs_err::read(original.path().join(&name)).unwrap(), name));
    drop(running);

    let mut failed_lookups = 0;
    for (bytes, name) in &files {
        // Each page's count of rows, and a byte of a row.
        let positions = (0..bytes.len() / 4_096).flat_map(|n| [n * 4_096 + 4, n * 4_096 + 4_000]);
        for position in positions {
            let mut flipped = bytes.clone();
            flipped[position] ^= 1;
            for damaged in [&flipped[..], &bytes[..position]] {
                let dir = temp_dir();
                for (bytes, name) in &files {
                    fs_err::write(dir.path().join(name), bytes).unwrap();
                }
                fs_err::write(dir.path().join(name), damaged).unwrap();

                let fixture = Fixture::open(dir.path(), 1..12);
                wait_for("the rebuild", Duration::from_secs(10), || {
                    fixture.check().map_err(|error| {
                        assert!(error.is_transient(), "{error}");
                        failed_lookups += 1;
                        error.to_string()
                    })
                });
            }
        }
    }
    assert!(failed_lookups > 0);
}

#[test]
fn unwritable_database_stops_uploads_but_not_lookups() {
    let dir = temp_dir();
    let fixture = Fixture::open(dir.path(), 0..0);
    let obstacle = dir.path().join(DATABASE_FILE);
    fs_err::create_dir(&obstacle).unwrap();
    (0..4).for_each(|number| fixture.upload(number));
    assert!(matches!(fixture.index.wait_for_capacity(), Err(StoreError::IndexAccess { .. })));
    fixture.check().unwrap();

    fs_err::remove_dir(&obstacle).unwrap();
    fixture.index.wait_for_capacity().unwrap();
    fixture.check().unwrap();
}

#[test]
fn use_prevents_eviction_after_rounding_compaction_and_a_rebuild() {
    let dir = temp_dir();
    let fixture = Fixture::open(dir.path(), 0..12);
    let (index, started_at) = (&fixture.index, UseTime::now());
    let evict = |name, entries: &[PackEntry]| {
        index.evict(0, name, entries, |_, last_use| last_use >= Some(started_at)).unwrap()
    };
    assert!(index.missing(&[id(0)]).unwrap().is_empty());
    index.store.catalog().round_uses();
    index.store.catalog().is_damaged = true;
    assert!(matches!(index.peek_all(&[id(0)]), Err(StoreError::IndexRebuilding)));
    index.store.sync().unwrap();

    let ((old, entries), used, unused) = (pack(0), pack(98).0, pack(99).0);
    assert_eq!(evict(old, &entries), Some(false));
    assert!(index.add_compacted(0, used, &entries[..1]).unwrap());
    assert!(index.add_compacted(0, unused, &entries[1..2]).unwrap());
    assert_eq!(evict(old, &entries), Some(true));
    assert_eq!(evict(used, &entries[..1]), Some(false));
    assert_eq!(evict(unused, &entries[1..2]), Some(true));
    assert_eq!(index.missing(&[id(0), id(1), id(19)]).unwrap(), [id(1)]);
}

#[test]
fn store_does_not_claim_an_indexed_pack_that_was_truncated_or_deleted_while_it_was_closed() {
    let (dir, scratch, project) = (temp_dir(), temp_dir(), ProjectName::default_project());
    let store = BlobStore::open_standalone(dir.path(), scratch.path()).unwrap();
    let ids = ["intact", "truncated", "deleted"].map(|text| {
        let id = store.put_blob(&project, text).unwrap();
        store.flush_journal(&project).unwrap();
        id
    });
    let paths = ids.map(|id| store.locate_chunk_file(&project, &id).unwrap().0);
    store.index.sync().unwrap();
    drop(store);
    fs_err::write(&paths[1], "RYPACK").unwrap();
    fs_err::remove_file(&paths[2]).unwrap();

    let store = BlobStore::open_standalone(dir.path(), scratch.path()).unwrap();
    assert!(store.index.catalog().buffer.is_empty(), "the intact pack was not read again");
    assert_eq!(store.find_missing(&project, &ids), ids[1..]);
    assert_eq!(store.get_blob(&project, &ids[0]).unwrap(), "intact");
}
