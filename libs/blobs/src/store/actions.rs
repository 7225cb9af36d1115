//! Action objects: the stage cache's entries, each a task's small result under its cache key. The
//! least recently used are evicted first.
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
const HEADER_BYTES: usize = 4 + 4 + 4 + 32;
/// Maximum size of an action object, in bytes.
pub(super) const ACTION_BYTES_MAX: usize = 1 << 20;
/// Number of full files that fit within the size limit.
const FILES_PER_LIMIT: u64 = 64;
/// The size of a full file that is mirrored to a bucket, where every change uploads all of it.
const MIRRORED_FILE_BYTES: u64 = 512 << 10;
/// The file numbers reserved for the mirrored files of one Raft term.
const FILES_PER_TERM: FileNumber = 10_000_000;

/// Newer files have higher numbers. With a restored cluster's high terms, they exceed 64 bits.
pub(super) type FileNumber = u128;

pub(super) fn file_name(number: FileNumber) -> String {
    format!("{number:016}.log")
}

pub(super) fn parse_file_name(name: &str) -> Option<FileNumber> {
    name.strip_suffix(".log")?.parse().ok()
}

/// One project's action objects.
#[derive(Debug)]
pub(super) struct ActionCache {
    dir: PathBuf,
    /// Maximum total size of all files, in bytes.
    limit: u64,
    /// The size at which a new file is started.
    file_bytes: u64,
    /// The lowest number for a new file.
    first_file: FileNumber,
    /// The index, loaded on first use.
    index: Option<ActionIndex>,
}

#[derive(Debug, Default)]
struct ActionIndex {
    locations: HashMap<Digest, ActionLocation>,
    /// File lengths by file number.
    files: BTreeMap<FileNumber, u64>,
    /// The file that this process appends to.
    active_file: Option<(FileNumber, File)>,
}

impl ActionIndex {
    /// Returns the total size of all files.
    fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    /// Returns the oldest file, unless it is the only one.
    fn oldest(&self) -> Option<FileNumber> {
        if self.files.len() > 1 { self.files.keys().next().copied() } else { None }
    }

    fn actions_in_file(&self, file: FileNumber) -> Vec<(Digest, ActionLocation)> {
        let in_file = self.locations.iter().filter(|(_, location)| location.file == file);
        in_file.map(|(key, location)| (*key, *location)).collect()
    }
}

/// The location of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ActionLocation {
    file: FileNumber,
    offset: u64,
    /// Length of the record in bytes, including its header.
    length: usize,
}

impl ActionCache {
    pub(super) fn new(dir: PathBuf, limit: u64) -> Self {
        Self { dir, limit, file_bytes: limit / FILES_PER_LIMIT, first_file: 0, index: None }
    }

    /// Makes new files suitable for mirroring to a bucket by the writer of `term`.
    pub(super) fn mirror_in_term(&mut self, term: u64) {
        self.file_bytes = self.file_bytes.min(MIRRORED_FILE_BYTES);
        self.first_file = FileNumber::from(term) * FILES_PER_TERM;
    }

    /// Returns all objects without recording a use. Fails if a file is temporarily unreadable.
    pub(super) fn entries(&self) -> Result<Vec<(Digest, Vec<u8>)>, StoreError> {
        let mut values = HashMap::new();
        for file in self.file_numbers()? {
            let bytes = match fs::read(self.path(file)) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(StoreError::io("read", self.path(file)))?,
            };
            for (key, location) in records(file, &bytes) {
                match value_of(&key, &bytes[location.offset as usize..][..location.length]) {
                    Some(value) => values.insert(key, value.to_vec()),
                    None => values.remove(&key),
                };
            }
        }
        Ok(values.into_iter().collect())
    }

    /// Drops the index so that it is reloaded on next use, since another process may have written.
    pub(super) fn unload_index(&mut self) {
        self.index = None;
    }

    /// Returns the object for `key`, if it is still cached. Records the use if `may_write` is set.
    pub(super) fn get(&mut self, key: &Digest, may_write: bool) -> Option<Vec<u8>> {
        let location = *self.index().locations.get(key)?;
        let Some(value) = self.read(key, location) else {
            tracing::warn!(%key, "removed corrupt or missing action object");
            self.index().locations.remove(key);
            return None;
        };

        if may_write && self.is_old(location) {
            // If this fails, the object is merely evicted a little earlier.
            let _ = self.append_and_evict(key, &value);
        }
        Some(value)
    }

    /// Stores an action object, evicting the least recently used objects if the limit is exceeded.
    pub(super) fn put(&mut self, key: &Digest, value: &[u8]) -> Result<(), StoreError> {
        if value.len() > ACTION_BYTES_MAX {
            return Err(StoreError::CacheEntrySize(value.len(), ACTION_BYTES_MAX));
        }
        self.append_and_evict(key, value)
    }

    fn append_and_evict(&mut self, key: &Digest, value: &[u8]) -> Result<(), StoreError> {
        self.append(key, value)?;
        self.evict_oldest_files();
        Ok(())
    }

    fn path(&self, file: FileNumber) -> PathBuf {
        self.dir.join(file_name(file))
    }

    fn index(&mut self) -> &mut ActionIndex {
        if self.index.is_none() {
            let loaded = self.load_index().unwrap_or_else(|error| {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(error, "failed to read stage cache; starting with an empty cache");
                ActionIndex::default()
            });
            self.index = Some(loaded);
        }
        self.index.as_mut().expect("the index was just loaded")
    }

    /// Returns the numbers of the files, oldest first.
    fn file_numbers(&self) -> Result<Vec<FileNumber>, StoreError> {
        let names = list(&self.dir)?;
        let mut files: Vec<_> =
            names.iter().filter_map(|(name, _)| parse_file_name(name)).collect();
        files.sort_unstable();
        Ok(files)
    }

    fn load_index(&self) -> Result<ActionIndex, StoreError> {
        let mut index = ActionIndex::default();
        for file in self.file_numbers()? {
            let path = self.path(file);
            match fs::read(&path) {
                Ok(bytes) => {
                    index.files.insert(file, bytes.len() as u64);
                    index.locations.extend(records(file, &bytes));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // Track the file anyway, so that it is eventually evicted like any other.
                Err(error) => {
                    index.files.insert(file, 0);
                    tracing::warn!(%error, "failed to read stage cache file; its results will be cache misses");
                }
            }
        }
        Ok(index)
    }

    fn read(&self, key: &Digest, location: ActionLocation) -> Option<Vec<u8>> {
        let mut record = vec![0; location.length];
        let file = File::open(self.path(location.file)).ok()?;
        file.file().read_exact_at(&mut record, location.offset).ok()?;
        value_of(key, &record).map(<[u8]>::to_vec)
    }

    /// Returns whether a record is in the older half of the files.
    fn is_old(&mut self, location: ActionLocation) -> bool {
        let files = &self.index().files;
        let newer_files = files.range(location.file + 1..).count();
        newer_files > files.len() / 2
    }

    fn append(&mut self, key: &Digest, value: &[u8]) -> Result<(), StoreError> {
        let file = self.open_file()?;
        let path = self.path(file);
        let index = self.index();
        let offset = index.files.get(&file).copied().unwrap_or_default();
        let record = encode_record(key, value);

        let (_, active_file) = index.active_file.as_ref().expect("the file was just opened");
        if let Err(source) = active_file.file().write_all_at(&record, offset) {
            // A partial record may have been written, so the next record starts a new file.
            index.active_file = None;
            return Err(StoreError::io("append to", path)(source));
        }

        index.files.insert(file, offset + record.len() as u64);
        index.locations.insert(*key, ActionLocation { file, offset, length: record.len() });
        Ok(())
    }

    /// Returns the number of the file to append to, creating a new file if necessary.
    fn open_file(&mut self) -> Result<FileNumber, StoreError> {
        let max_file_bytes = self.file_bytes;
        let first_file = self.first_file;
        let index = self.index();
        if let Some((file, _)) = &index.active_file
            && index.files.get(file).is_some_and(|bytes| *bytes < max_file_bytes)
        {
            return Ok(*file);
        }

        let mut number =
            index.files.last_key_value().map_or(0, |(last, _)| last + 1).max(first_file);
        create_dir_unsynced(&self.dir)?;
        let (path, created) = loop {
            let path = self.path(number);
            match create(&path) {
                // Another process, an earlier or later writer of this store, created this file.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => number += 1,
                created => break (path, created),
            }
        };

        let initialized = created.and_then(|file| {
            // Remove the file on failure; on a full disk it would obstruct the next one.
            let initialized =
                file.file().write_all_at(MAGIC, 0).inspect_err(|_| drop(remove(&path)));
            initialized.map(|()| file)
        });
        let file = initialized.map_err(StoreError::io("create", &path))?;

        let index = self.index();
        index.files.insert(number, MAGIC.len() as u64);
        index.active_file = Some((number, file));
        Ok(number)
    }

    /// Deletes the oldest files while the size limit is exceeded. If live records take at most half
    /// the limit, they are first copied to the newest file (compaction).
    fn evict_oldest_files(&mut self) {
        let limit = self.limit;
        let index = self.index();
        if index.bytes() <= limit {
            return;
        }

        let live_bytes: u64 = index.locations.values().map(|location| location.length as u64).sum();
        while self.index().bytes() > limit
            && let Some(oldest) = self.index().oldest()
        {
            for (key, location) in self.index().actions_in_file(oldest) {
                let is_moved = live_bytes <= limit / 2
                    && self
                        .read(&key, location)
                        .is_some_and(|value| self.append(&key, &value).is_ok());
                if !is_moved {
                    self.index().locations.remove(&key);
                }
            }

            self.index().files.remove(&oldest);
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
        let header = bytes.get(..HEADER_BYTES)?;
        let u32_at = |offset: usize| {
            u32::from_le_bytes(header[offset..offset + 4].try_into().expect("four"))
        };
        let length = u32_at(8) as usize;
        let is_intact = u32_at(0) == crc32c::crc32c(&header[4..]) && length <= ACTION_BYTES_MAX;
        let key = Digest::from_slice(&header[12..]).ok()?;
        is_intact.then_some(Self { value_crc: u32_at(4), length, key })
    }
}

/// Returns the value in `record`, if that is intact and has the key `key`.
fn value_of<'a>(key: &Digest, record: &'a [u8]) -> Option<&'a [u8]> {
    let header = ActionHeader::parse(record).filter(|header| header.key == *key)?;
    let value = &record[HEADER_BYTES..];
    (crc32c::crc32c(value) == header.value_crc).then_some(value)
}

fn encode_record(key: &Digest, value: &[u8]) -> Vec<u8> {
    let length = u32::try_from(value.len()).expect("an action object is at most 1 MiB");
    let mut record = Vec::with_capacity(HEADER_BYTES + value.len());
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
fn records(file: FileNumber, bytes: &[u8]) -> impl Iterator<Item = (Digest, ActionLocation)> {
    let mut offset = if bytes.starts_with(MAGIC) { MAGIC.len() } else { bytes.len() };
    std::iter::from_fn(move || {
        let header = ActionHeader::parse(&bytes[offset..])?;
        let length = HEADER_BYTES + header.length;
        let location = ActionLocation { file, offset: offset as u64, length };
        offset = offset.checked_add(length).filter(|end| *end <= bytes.len())?;
        Some((header.key, location))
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
            assert!(actions.index().bytes() < 70_000);
        }
        actions.unload_index();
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
        assert!(actions.index().bytes() < 66_000);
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
        actions.unload_index();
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
        let intact_bytes = fs::read(&path).expect("reads");
        for cut in [intact_bytes.len() - 1, intact_bytes.len() - 120, 3, 0] {
            fs::write(&path, &intact_bytes[..cut]).expect("writes");
            actions.unload_index();
            let there = (0..3).filter(|n| actions.get(&key(*n), false).is_some()).count();
            assert_eq!(there, cut.saturating_sub(MAGIC.len()) / (HEADER_BYTES + 100));
            actions.put(&key(3), b"new").expect("begins a file of its own");
            assert_eq!(actions.get(&key(3), false).as_deref(), Some(b"new".as_slice()));
        }
    }
}
