//! The in-memory index from chunk digests to their locations in the store.
//!
//! Every lookup that can tell a caller "the store has this chunk" also records the time. Collection
//! removes a chunk only under the index's write lock, and only if it was not used recently.

mod removal;
mod use_time;

use std::collections::hash_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_types::Digest;

use super::PackName;
use crate::pack::{ChunkEncoding, PackEntry, PackId};
pub(super) use use_time::UseTime;

/// A file that holds chunks. A journal collects small writes until there are enough for a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ChunkFile {
    Pack(PackName),
    /// A journal of this process, identified by the term in which it was created (0 if standalone)
    /// and its number in that term.
    Journal {
        term: u64,
        number: u64,
    },
}

impl ChunkFile {
    fn is_journal(self) -> bool {
        matches!(self, Self::Journal { .. })
    }
}

/// A chunk's location and last use. Kept to 24 bytes, because there is one per chunk of the project.
#[derive(Debug)]
struct ChunkLocation {
    /// The position of the chunk's file in `ChunkIndex::files`.
    file_number: u32,
    offset: u32,
    stored_len: u32,
    /// The uncompressed length. The highest bit is set if the chunk is compressed.
    raw_len: u32,
    /// A [`UseTime`]. It is atomic, so that lookups need only the read lock.
    last_use: AtomicU64,
}

const COMPRESSED_FLAG: u32 = 1 << 31;

impl ChunkLocation {
    fn new(file_number: u32, entry: &PackEntry, last_use: UseTime) -> Self {
        let compressed = if entry.encoding == ChunkEncoding::Zstd { COMPRESSED_FLAG } else { 0 };
        Self {
            file_number,
            offset: entry.offset,
            stored_len: entry.stored_len,
            raw_len: entry.raw_len | compressed,
            last_use: AtomicU64::new(last_use.0),
        }
    }

    fn record_use(&self) {
        // The index's lock orders this before any removal.
        self.last_use.fetch_max(UseTime::now().0, Ordering::Relaxed);
    }

    fn last_use(&self) -> UseTime {
        UseTime(self.last_use.load(Ordering::Relaxed))
    }

    /// Points to another copy of the chunk, and corrects the index's total size in `bytes`.
    fn move_to(&mut self, file_number: u32, entry: &PackEntry, bytes: &mut u64) {
        *bytes = *bytes + u64::from(entry.stored_len) - u64::from(self.stored_len);
        *self = Self::new(file_number, entry, self.last_use());
    }
}

/// What the index knows about a file.
#[derive(Debug)]
struct IndexedFile {
    file: ChunkFile,
    indexed_at: UseTime,
    /// Total stored size of a pack's entries, or `None` if its index could not be read.
    entry_bytes: Option<u64>,
    /// Whether some of its chunks are served from other files.
    has_duplicates: bool,
    /// Whether some of its chunks may be absent from the index, because they are corrupt or were
    /// collected with another pack. Its other chunks are still served.
    is_partial: bool,
}

/// A project's chunk index.
#[derive(Debug, Default)]
pub(super) struct ChunkIndex {
    chunks: HashMap<Digest, ChunkLocation>,
    /// Total stored size of the chunks, counting each once.
    bytes: u64,
    /// The files by number. The numbers in `free_numbers` are unused.
    files: Vec<IndexedFile>,
    free_numbers: Vec<u32>,
    packs: BTreeMap<PackName, u32>,
    journals: HashMap<ChunkFile, u32>,
    /// Packs that collection has removed from the index, but not deleted yet.
    evicted: BTreeSet<PackName>,
    /// How often this process has become the store's writer, so that a garbage collection of an
    /// earlier term changes nothing.
    takeover_count: u64,
}

impl ChunkIndex {
    /// Adds a file's chunks. A known chunk keeps its location, except that a pack takes precedence
    /// over a journal, because journals are deleted.
    pub(super) fn add(&mut self, file: ChunkFile, entries: &[PackEntry]) {
        let number = self.register_file(file);
        let now = UseTime::now();
        let mut has_duplicates = false;
        for entry in entries {
            match self.chunks.entry(entry.id) {
                Slot::Vacant(slot) => {
                    slot.insert(ChunkLocation::new(number, entry, now));
                    self.bytes += u64::from(entry.stored_len);
                }
                Slot::Occupied(slot) => {
                    let location = slot.into_mut();
                    if self.files[location.file_number as usize].file.is_journal()
                        && !file.is_journal()
                    {
                        location.move_to(number, entry, &mut self.bytes);
                    } else {
                        location.record_use();
                        has_duplicates |= location.file_number != number;
                    }
                }
            }
        }

        let indexed_file = &mut self.files[number as usize];
        indexed_file.has_duplicates |= has_duplicates;
        indexed_file.entry_bytes = indexed_file.entry_bytes.max(Some(stored_bytes(entries)));
    }

    /// Adds all chunks of a newly written or discovered file, which may replace a corrupt one.
    pub(super) fn add_intact_file(&mut self, file: ChunkFile, entries: &[PackEntry]) {
        let number = self.register_file(file) as usize;
        self.files[number].is_partial = false;
        self.files[number].has_duplicates = false;
        self.add(file, entries);
    }

    /// Adds the intact copy of a chunk that was found corrupt elsewhere, unless `pack` has left the
    /// index since it was read.
    pub(super) fn add_copy(&mut self, pack: PackName, entry: PackEntry) {
        if self.knows_pack(pack) {
            self.add(ChunkFile::Pack(pack), &[entry]);
        }
    }

    /// Records a pack as unreadable, so that it is not scanned repeatedly.
    pub(super) fn add_damaged_pack(&mut self, pack: PackName) {
        let number = self.register_file(ChunkFile::Pack(pack));
        self.files[number as usize].is_partial = true;
    }

    /// Removes chunks that are only in journals. All journals have been converted to packs by now,
    /// so such chunks are lost.
    pub(super) fn drop_journal_only_chunks(&mut self) {
        if !self.journals.is_empty() {
            let journals = self.journals.drain().map(|(_, number)| number).collect();
            self.drop_files(&journals);
        }
    }

    /// Returns the file that holds a chunk, and the chunk's entry. Records a use.
    pub(super) fn find(&self, id: &Digest) -> Option<(ChunkFile, PackEntry)> {
        let location = self.chunks.get(id)?;
        location.record_use();

        let encoding = if location.raw_len & COMPRESSED_FLAG == 0 {
            ChunkEncoding::Raw
        } else {
            ChunkEncoding::Zstd
        };
        let entry = PackEntry {
            id: *id,
            offset: location.offset,
            stored_len: location.stored_len,
            raw_len: location.raw_len & !COMPRESSED_FLAG,
            encoding,
        };
        Some((self.files[location.file_number as usize].file, entry))
    }

    /// Returns whether the project has a chunk. Records a use.
    pub(super) fn contains(&self, id: &Digest) -> bool {
        self.chunks.get(id).inspect(|location| location.record_use()).is_some()
    }

    /// Removes a chunk that was found corrupt in `file`, unless it has moved since. The file is
    /// then reported as absent, so that it can be uploaded again.
    pub(super) fn remove_corrupt_chunk(&mut self, id: &Digest, file: ChunkFile) {
        if let Slot::Occupied(slot) = self.chunks.entry(*id)
            && self.files[slot.get().file_number as usize].file == file
        {
            let removed = slot.remove();
            self.bytes -= u64::from(removed.stored_len);
            self.files[removed.file_number as usize].is_partial = true;
        }
    }

    /// Returns whether a pack's index has been read or found corrupt.
    pub(super) fn knows_pack(&self, pack: PackName) -> bool {
        self.packs.contains_key(&pack)
    }

    /// Returns whether all chunks of a stored pack are in the index.
    pub(super) fn is_intact(&self, pack: PackName) -> bool {
        self.packs.get(&pack).is_some_and(|number| !self.files[*number as usize].is_partial)
    }

    /// Returns the name of an intact copy of the pack `id`.
    pub(super) fn pack_name(&self, id: PackId) -> Option<PackName> {
        let copies = self.packs.range(PackName::plain(id)..).take_while(|(name, _)| name.id == id);
        copies.map(|(name, _)| *name).find(|name| self.is_intact(*name))
    }

    /// Returns whether the project has an intact copy of the pack `id`.
    pub(super) fn has_pack(&self, id: PackId) -> bool {
        self.pack_name(id).is_some()
    }

    pub(super) fn packs(&self) -> impl Iterator<Item = PackName> {
        self.packs.keys().copied()
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// Returns the total stored size of the chunks, counting each once.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns a file's number, adding the file if it is new.
    fn register_file(&mut self, file: ChunkFile) -> u32 {
        let existing_number = match file {
            ChunkFile::Pack(pack) => self.packs.get(&pack),
            ChunkFile::Journal { .. } => self.journals.get(&file),
        };
        if let Some(number) = existing_number {
            return *number;
        }

        let indexed_at = UseTime::now();
        let indexed_file = IndexedFile {
            file,
            indexed_at,
            entry_bytes: None,
            has_duplicates: false,
            is_partial: false,
        };
        let number = match self.free_numbers.pop() {
            Some(number) => {
                self.files[number as usize] = indexed_file;
                number
            }
            None => {
                self.files.push(indexed_file);
                u32::try_from(self.files.len() - 1).expect("a store has far fewer than 2^32 packs")
            }
        };

        match file {
            ChunkFile::Pack(pack) => {
                self.evicted.remove(&pack);
                self.packs.insert(pack, number)
            }
            ChunkFile::Journal { .. } => self.journals.insert(file, number),
        };
        number
    }

    /// Removes the chunks that are served from the files with these numbers, and frees the numbers.
    fn drop_files(&mut self, numbers: &BTreeSet<u32>) {
        self.chunks.retain(|_, location| !numbers.contains(&location.file_number));
        self.bytes = self.chunks.values().map(|location| u64::from(location.stored_len)).sum();
        self.free_numbers.extend(numbers);
    }
}

fn stored_bytes(entries: &[PackEntry]) -> u64 {
    entries.iter().map(|entry| u64::from(entry.stored_len)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &[u8], stored: u32) -> PackEntry {
        let (id, encoding) = (Digest::of(name), ChunkEncoding::Raw);
        PackEntry { id, offset: 0, stored_len: stored, raw_len: stored, encoding }
    }

    fn pack(name: &[u8]) -> PackName {
        PackName::plain(PackId::for_pack_index(name))
    }

    #[test]
    fn index_size_counts_each_chunk_once() {
        let journal = |number| ChunkFile::Journal { term: 0, number };
        let mut index = ChunkIndex::default();
        index.add(journal(1), &[entry(b"a", 10), entry(b"b", 20), entry(b"a", 10)]);
        assert_eq!(index.bytes(), 30);
        // The pack compresses chunk `a` better than the journal did.
        let pack = ChunkFile::Pack(pack(b"one"));
        index.add(pack, &[entry(b"a", 4), entry(b"c", 5)]);
        assert_eq!(index.bytes(), 29);
        index.drop_journal_only_chunks();
        assert_eq!(index.bytes(), 9);
        index.remove_corrupt_chunk(&Digest::of(b"a"), pack);
        index.remove_corrupt_chunk(&Digest::of(b"a"), pack);
        assert_eq!(index.bytes(), 5);
    }

    #[test]
    fn pack_whose_chunk_was_collected_with_another_pack_can_be_uploaded_again() {
        let (first, second, entries) = (pack(b"first"), pack(b"second"), [entry(b"a", 10)]);
        let mut index = ChunkIndex::default();
        index.add(ChunkFile::Pack(first), &entries);
        index.add(ChunkFile::Pack(second), &entries);
        assert!(index.has_pack(second.id));
        assert!(index.evict(first, &entries, |_, _| false));
        assert!(!index.contains(&entries[0].id) && !index.has_pack(second.id));
        // A reader that was repairing the chunk must not bring the evicted pack back.
        index.add_copy(first, entries[0]);
        assert_eq!((index.chunk_count(), index.evicted_packs()), (0, vec![first]));
    }
}
