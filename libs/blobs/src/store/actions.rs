//! Action objects: the small results of the stage cache, evicted least recently used first.
//!
//! Objects are stored in append-only files, because nearly every task has one and a file per object
//! would cost more than everything else stored for a task. An object read from an old file is
//! appended again, so the oldest file holds only objects that have long been unused and can be
//! deleted whole.
//!
//! Nothing is fsynced: data lost in a crash is only a cache miss. Processes that share a store
//! write one at a time, except for a stale writer that has not yet noticed that it was fenced. Each
//! process appends only to files that it created, so a stale writer's writes and deletions also
//! cause only cache misses.
//!
//! A file is `RYACTS` version:u16, followed by records
//! `head_crc:u32 value_crc:u32 length:u32 key:32 value`. Numbers are little-endian.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use fs_err::{self as fs, File};
use runyard_types::Digest;

use super::StoreError;
use super::durable::{create, create_dir_unsynced, list, remove};

const MAGIC: &[u8; 8] = b"RYACTS\x01\x00";
const HEAD_BYTES: usize = 4 + 4 + 4 + 32;
/// Maximum size of an action object, in bytes.
pub(super) const ACTION_BYTES_MAX: usize = 1 << 20;
/// Number of full files that fit within the size limit.
const FILES: u64 = 64;
/// The size of a full file that is mirrored to a bucket, where every change uploads all of it.
const MIRRORED_FILE_BYTES: u64 = 512 << 10;
/// The numbers reserved for the mirrored files of one term.
const FILES_PER_TERM: u64 = 10_000_000;

/// One project's action objects.
#[derive(Debug)]
pub(super) struct ActionCache {
    dir: PathBuf,
    /// Maximum total size of all files, in bytes.
    limit: u64,
    /// The size at which a new file is started.
    file_bytes: u64,
    /// The lowest number for a new file.
    first_file: u64,
    /// The index, loaded on first use.
    known: Option<ActionIndex>,
}

#[derive(Debug, Default)]
struct ActionIndex {
    places: HashMap<Digest, ActionLocation>,
    /// File lengths by file number. Newer files have higher numbers.
    files: BTreeMap<u64, u64>,
    /// The file that this process appends to.
    open: Option<(u64, File)>,
}

impl ActionIndex {
    /// Returns the total size of all files.
    fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    /// Returns the oldest file, unless it is the only one.
    fn oldest(&self) -> Option<u64> {
        self.files.first_key_value().filter(|_| self.files.len() > 1).map(|(file, _)| *file)
    }

    fn actions_in_file(&self, file: u64) -> Vec<(Digest, ActionLocation)> {
        let there = self.places.iter().filter(|(_, place)| place.file == file);
        there.map(|(key, place)| (*key, *place)).collect()
    }
}

/// The location of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ActionLocation {
    file: u64,
    at: u64,
    /// Length of the record in bytes, including its header.
    length: usize,
}

impl ActionCache {
    pub(super) fn new(dir: PathBuf, limit: u64) -> Self {
        Self { dir, limit, file_bytes: limit / FILES, first_file: 0, known: None }
    }

    /// Makes new files suitable for mirroring to a bucket by the writer of `term`.
    pub(super) fn mirror_in_term(&mut self, term: u64) {
        self.file_bytes = self.file_bytes.min(MIRRORED_FILE_BYTES);
        self.first_file = term.saturating_mul(FILES_PER_TERM);
    }

    /// Returns all objects without recording a use. Fails if a file is temporarily unreadable.
    pub(super) fn entries(&self) -> Result<Vec<(Digest, Vec<u8>)>, StoreError> {
        let mut values = HashMap::new();
        for file in self.file_numbers()? {
            let bytes = match fs::read(self.path(file)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(StoreError::io("read", self.path(file)))?,
            };
            for (key, place) in records(file, &bytes) {
                match value_of(&key, &bytes[place.at as usize..][..place.length]) {
                    Some(value) => values.insert(key, value.to_vec()),
                    None => values.remove(&key),
                };
            }
        }
        Ok(values.into_iter().collect())
    }

    /// Drops the index so that it is reloaded on next use, since another process may have written.
    pub(super) fn forget(&mut self) {
        self.known = None;
    }

    /// Returns the object for `key`, if it is still cached. Records the use if `may_write` is set.
    pub(super) fn get(&mut self, key: &Digest, may_write: bool) -> Option<Vec<u8>> {
        let place = *self.known().places.get(key)?;
        let Some(value) = self.read(key, place) else {
            tracing::warn!(%key, "removed corrupt or missing action object");
            self.known().places.remove(key);
            return None;
        };
        if may_write && self.is_old(place) {
            // If this fails, the object is merely evicted a little earlier.
            let _ = self.keep(key, &value);
        }
        Some(value)
    }

    /// Stores an action object, evicting the least recently used objects if the limit is exceeded.
    pub(super) fn put(&mut self, key: &Digest, value: &[u8]) -> Result<(), StoreError> {
        if value.len() > ACTION_BYTES_MAX {
            return Err(StoreError::ActionSize(value.len(), ACTION_BYTES_MAX));
        }
        self.keep(key, value)
    }

    fn keep(&mut self, key: &Digest, value: &[u8]) -> Result<(), StoreError> {
        self.append(key, value)?;
        self.retire();
        Ok(())
    }

    fn path(&self, file: u64) -> PathBuf {
        self.dir.join(format!("{file:016}.log"))
    }

    fn known(&mut self) -> &mut ActionIndex {
        if self.known.is_none() {
            let found = self.find().unwrap_or_else(|error| {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(error, "failed to read stage cache; starting with an empty cache");
                ActionIndex::default()
            });
            self.known = Some(found);
        }
        self.known.as_mut().expect("the index was just loaded")
    }

    /// Returns the numbers of the files, oldest first.
    fn file_numbers(&self) -> Result<Vec<u64>, StoreError> {
        let names = list(&self.dir)?;
        let number = |name: &str| name.strip_suffix(".log").and_then(|stem| stem.parse().ok());
        let mut files: Vec<u64> = names.iter().filter_map(|(name, _)| number(name)).collect();
        files.sort_unstable();
        Ok(files)
    }

    fn find(&self) -> Result<ActionIndex, StoreError> {
        let mut known = ActionIndex::default();
        for file in self.file_numbers()? {
            let path = self.path(file);
            match fs::read(&path) {
                Ok(bytes) => {
                    known.files.insert(file, bytes.len() as u64);
                    known.places.extend(records(file, &bytes));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // Track the file anyway, so that it is eventually evicted like any other.
                Err(error) => {
                    known.files.insert(file, 0);
                    tracing::warn!(%error, "failed to read stage cache file; its results will be cache misses");
                }
            }
        }
        Ok(known)
    }

    fn read(&self, key: &Digest, place: ActionLocation) -> Option<Vec<u8>> {
        let mut record = vec![0; place.length];
        let file = File::open(self.path(place.file)).ok()?;
        file.file().read_exact_at(&mut record, place.at).ok()?;
        value_of(key, &record).map(<[u8]>::to_vec)
    }

    /// Returns whether a record is in the older half of the files.
    fn is_old(&mut self, place: ActionLocation) -> bool {
        let files = &self.known().files;
        let newer = files.range(place.file + 1..).count();
        newer > files.len() / 2
    }

    fn append(&mut self, key: &Digest, value: &[u8]) -> Result<(), StoreError> {
        let file = self.open_file()?;
        let path = self.path(file);
        let known = self.known();
        let at = known.files.get(&file).copied().unwrap_or_default();
        let record = record(key, value);
        let (_, open) = known.open.as_ref().expect("the file was just opened");
        if let Err(source) = open.file().write_all_at(&record, at) {
            // A partial record may have been written, so the next record starts a new file.
            known.open = None;
            return Err(StoreError::io("append to", path)(source));
        }
        known.files.insert(file, at + record.len() as u64);
        known.places.insert(*key, ActionLocation { file, at, length: record.len() });
        Ok(())
    }

    /// Returns the number of the file to append to, creating a new file if necessary.
    fn open_file(&mut self) -> Result<u64, StoreError> {
        let (full, first_file) = (self.file_bytes, self.first_file);
        let known = self.known();
        if let Some((file, _)) = &known.open
            && known.files.get(file).is_some_and(|bytes| *bytes < full)
        {
            return Ok(*file);
        }
        let mut next = known.files.last_key_value().map_or(0, |(last, _)| last + 1).max(first_file);
        create_dir_unsynced(&self.dir)?;
        let (path, made) = loop {
            let path = self.path(next);
            match create(&path) {
                // Another process, an earlier or later writer of this store, created this file.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => next += 1,
                made => break (path, made),
            }
        };
        let begun = made.and_then(|file| {
            // Remove the file on failure; on a full disk it would obstruct the next one.
            let begun = file.file().write_all_at(MAGIC, 0).inspect_err(|_| drop(remove(&path)));
            begun.map(|()| file)
        });
        let file = begun.map_err(StoreError::io("create", &path))?;
        let known = self.known();
        known.files.insert(next, MAGIC.len() as u64);
        known.open = Some((next, file));
        Ok(next)
    }

    /// Deletes the oldest files while the size limit is exceeded. If live records take at most half
    /// the limit, they are first copied to the newest file (compaction).
    fn retire(&mut self) {
        let limit = self.limit;
        let known = self.known();
        if known.bytes() <= limit {
            return;
        }
        let live: u64 = known.places.values().map(|place| place.length as u64).sum();
        while self.known().bytes() > limit
            && let Some(oldest) = self.known().oldest()
        {
            for (key, place) in self.known().actions_in_file(oldest) {
                let moved = live <= limit / 2
                    && self
                        .read(&key, place)
                        .is_some_and(|value| self.append(&key, &value).is_ok());
                if !moved {
                    self.known().places.remove(&key);
                }
            }
            self.known().files.remove(&oldest);
            // A file that cannot be removed is found and evicted after the next start.
            let _ = remove(&self.path(oldest));
        }
    }
}

/// The header of a record.
struct ActionHeader {
    value_crc: u32,
    length: usize,
    key: Digest,
}

impl ActionHeader {
    fn parse(bytes: &[u8]) -> Option<Self> {
        let head = bytes.get(..HEAD_BYTES)?;
        let number = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four"));
        let length = number(8) as usize;
        let whole = number(0) == crc32c::crc32c(&head[4..]) && length <= ACTION_BYTES_MAX;
        let key = Digest::from_slice(&head[12..]).ok()?;
        whole.then_some(Self { value_crc: number(4), length, key })
    }
}

/// Returns the value in `record`, if that is intact and has the key `key`.
fn value_of<'a>(key: &Digest, record: &'a [u8]) -> Option<&'a [u8]> {
    let head = ActionHeader::parse(record).filter(|head| head.key == *key)?;
    let value = &record[HEAD_BYTES..];
    (crc32c::crc32c(value) == head.value_crc).then_some(value)
}

fn record(key: &Digest, value: &[u8]) -> Vec<u8> {
    let length = u32::try_from(value.len()).expect("an action object is at most 1 MiB");
    let mut record = Vec::with_capacity(HEAD_BYTES + value.len());
    record.extend([0; 4]);
    record.extend(crc32c::crc32c(value).to_le_bytes());
    record.extend(length.to_le_bytes());
    record.extend(key.as_bytes());
    let crc = crc32c::crc32c(&record[4..]);
    record[..4].copy_from_slice(&crc.to_le_bytes());
    record.extend(value);
    record
}

/// Iterates over the keys and locations of a file's records. Yields nothing for an unknown format
/// version, and stops at a torn record.
fn records(file: u64, bytes: &[u8]) -> impl Iterator<Item = (Digest, ActionLocation)> {
    let mut at = if bytes.starts_with(MAGIC) { MAGIC.len() } else { bytes.len() };
    std::iter::from_fn(move || {
        let head = ActionHeader::parse(&bytes[at..])?;
        let length = HEAD_BYTES + head.length;
        let place = ActionLocation { file, at: at as u64, length };
        at = at.checked_add(length).filter(|end| *end <= bytes.len())?;
        Some((head.key, place))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u32) -> Digest {
        Digest::of(&n.to_le_bytes())
    }

    #[test]
    fn frequently_overwritten_action_does_not_evict_other_entries() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut actions = ActionCache::new(dir.path().join("ac"), 64_000);
        for n in 0..20 {
            actions.put(&key(n), &[7; 1_000]).expect("puts");
        }
        for n in 0..2_000_u32 {
            actions.put(&key(99), &n.to_le_bytes().repeat(250)).expect("puts");
            assert!(actions.known().bytes() < 70_000);
        }
        actions.forget();
        for n in 0..20 {
            assert_eq!(actions.get(&key(n), true), Some(vec![7; 1_000]));
        }
        assert_eq!(actions.get(&key(99), true), Some(1_999_u32.to_le_bytes().repeat(250)));
    }

    #[test]
    fn action_cache_keeps_recently_used_entries_and_evicts_the_rest() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut actions = ActionCache::new(dir.path().join("ac"), 64_000);
        for n in 0..1_000 {
            actions.put(&key(n), &[1; 500]).expect("puts");
            assert!(actions.get(&key(0), true).is_some(), "it was used a moment ago");
        }
        assert!(actions.get(&key(1), true).is_none());
        assert!(actions.get(&key(999), true).is_some());
        assert!(actions.known().bytes() < 66_000);
    }

    #[test]
    fn unreadable_action_cache_file_loses_only_its_own_entries() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut actions = ActionCache::new(dir.path().join("ac"), 64 * 100);
        for n in 0..3 {
            actions.put(&key(n), &[1; 100]).expect("puts");
        }
        fs::remove_file(actions.path(1)).expect("removed");
        fs::create_dir(actions.path(1)).expect("made");
        actions.forget();
        let there: Vec<bool> = (0..3).map(|n| actions.get(&key(n), true).is_some()).collect();
        assert_eq!(there, [true, false, true]);
    }

    #[test]
    fn torn_action_cache_tail_loses_only_torn_entries() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut actions = ActionCache::new(dir.path().join("ac"), 1 << 20);
        for n in 0..3 {
            actions.put(&key(n), &[1; 100]).expect("puts");
        }
        let path = actions.path(0);
        let whole = fs::read(&path).expect("reads");
        for cut in [whole.len() - 1, whole.len() - 120, 3, 0] {
            fs::write(&path, &whole[..cut]).expect("writes");
            actions.forget();
            let there = (0..3).filter(|n| actions.get(&key(*n), false).is_some()).count();
            assert_eq!(there, cut.saturating_sub(MAGIC.len()) / (HEAD_BYTES + 100));
            actions.put(&key(3), b"new").expect("begins a file of its own");
            assert_eq!(actions.get(&key(3), false).as_deref(), Some(b"new".as_slice()));
        }
    }
}
