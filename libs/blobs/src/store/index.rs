//! The in-memory index from chunk digests to their locations on disk.

use std::collections::hash_map::Entry as Slot;
use std::collections::{HashMap, HashSet};

use runyard_types::Digest;

use crate::pack::{ChunkEncoding, PackEntry, PackId};

/// A file that holds chunks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ChunkFile {
    Pack(PackId),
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

/// A chunk's location. Kept to 16 bytes, because there is one per chunk of the project.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChunkLocation {
    home: u32,
    offset: u32,
    stored: u32,
    /// The uncompressed length. The highest bit is set if the chunk is compressed.
    raw: u32,
}

const COMPRESSED_FLAG: u32 = 1 << 31;

/// A project's chunk index.
#[derive(Debug, Default)]
pub(super) struct ChunkIndex {
    chunks: HashMap<Digest, ChunkLocation>,
    /// Total stored size of the chunks, counting each once.
    bytes: u64,
    homes: Vec<ChunkFile>,
    numbers: HashMap<ChunkFile, u32>,
    /// Files in which a corrupt chunk was found. Their other chunks are still served.
    damaged: HashSet<ChunkFile>,
}

impl ChunkIndex {
    /// Adds a file's chunks. A known chunk keeps its location, except that a pack takes precedence
    /// over a journal, because journals are deleted.
    pub(super) fn add(&mut self, home: ChunkFile, entries: &[PackEntry]) {
        let number = self.number(home);
        for entry in entries {
            match self.chunks.entry(entry.id) {
                Slot::Vacant(slot) => {
                    slot.insert(place(number, entry));
                    self.bytes += u64::from(entry.stored);
                }
                Slot::Occupied(mut slot) => {
                    let known = self.homes[slot.get().home as usize];
                    if known.is_journal() && !home.is_journal() {
                        let before = slot.insert(place(number, entry));
                        self.bytes += u64::from(entry.stored);
                        self.bytes -= u64::from(before.stored);
                    }
                }
            }
        }
    }

    /// Adds the chunks of a newly written file, which may replace a corrupt one.
    pub(super) fn renew(&mut self, home: ChunkFile, entries: &[PackEntry]) {
        self.damaged.remove(&home);
        self.add(home, entries);
    }

    /// Records a pack as unreadable, so that it is not scanned repeatedly.
    pub(super) fn add_damaged(&mut self, pack: PackId) {
        self.number(ChunkFile::Pack(pack));
        self.damaged.insert(ChunkFile::Pack(pack));
    }

    /// Removes chunks that are only in journals. All journals have been converted to packs by now,
    /// so such chunks are lost.
    pub(super) fn drop_journal_only_chunks(&mut self) {
        if self.homes.iter().any(|home| home.is_journal()) {
            self.chunks.retain(|_, place| !self.homes[place.home as usize].is_journal());
            self.bytes = self.chunks.values().map(|place| u64::from(place.stored)).sum();
        }
    }

    /// Returns the file that holds a chunk, and the chunk's entry.
    pub(super) fn find(&self, id: &Digest) -> Option<(ChunkFile, PackEntry)> {
        let place = self.chunks.get(id)?;
        let encoding =
            if place.raw & COMPRESSED_FLAG == 0 { ChunkEncoding::Raw } else { ChunkEncoding::Zstd };
        let entry = PackEntry {
            id: *id,
            offset: place.offset,
            stored: place.stored,
            raw: place.raw & !COMPRESSED_FLAG,
            encoding,
        };
        Some((self.homes[place.home as usize], entry))
    }

    pub(super) fn contains(&self, id: &Digest) -> bool {
        self.chunks.contains_key(id)
    }

    /// Removes a chunk that was found corrupt in `home`, unless it has moved since. The file is
    /// then reported as absent, so that it can be uploaded again.
    pub(super) fn forget(&mut self, id: &Digest, home: ChunkFile) {
        if self.find(id).is_some_and(|(at, _)| at == home) {
            let gone = self.chunks.remove(id);
            self.bytes -= gone.map_or(0, |place| u64::from(place.stored));
            self.damaged.insert(home);
        }
    }

    /// Returns whether a pack's index has been read or found corrupt.
    pub(super) fn knows_pack(&self, pack: PackId) -> bool {
        self.numbers.contains_key(&ChunkFile::Pack(pack))
    }

    /// Returns whether a pack is present and has no known corruption.
    pub(super) fn has_pack(&self, pack: PackId) -> bool {
        let home = ChunkFile::Pack(pack);
        self.numbers.contains_key(&home) && !self.damaged.contains(&home)
    }

    pub(super) fn packs(&self) -> impl Iterator<Item = PackId> {
        self.homes.iter().filter_map(|home| match home {
            ChunkFile::Pack(id) => Some(*id),
            ChunkFile::Journal { .. } => None,
        })
    }

    pub(super) fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// Returns the total stored size of the chunks, counting each once.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn number(&mut self, home: ChunkFile) -> u32 {
        *self.numbers.entry(home).or_insert_with(|| {
            self.homes.push(home);
            u32::try_from(self.homes.len() - 1).expect("a store has far fewer than 2^32 packs")
        })
    }
}

fn place(home: u32, entry: &PackEntry) -> ChunkLocation {
    let squeezed = if entry.encoding == ChunkEncoding::Zstd { COMPRESSED_FLAG } else { 0 };
    ChunkLocation { home, offset: entry.offset, stored: entry.stored, raw: entry.raw | squeezed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_size_counts_each_chunk_once() {
        let entry = |name: &[u8], stored| PackEntry {
            id: Digest::of(name),
            offset: 0,
            stored,
            raw: stored,
            encoding: ChunkEncoding::Raw,
        };
        let journal = |number| ChunkFile::Journal { term: 0, number };
        let mut index = ChunkIndex::default();
        index.add(journal(1), &[entry(b"a", 10), entry(b"b", 20), entry(b"a", 10)]);
        assert_eq!(index.bytes(), 30);
        // The pack compresses chunk `a` better than the journal did.
        let pack = ChunkFile::Pack(PackId::from_slice(&[7; 32]).expect("an id"));
        index.add(pack, &[entry(b"a", 4), entry(b"c", 5)]);
        assert_eq!(index.bytes(), 29);
        index.drop_journal_only_chunks();
        assert_eq!(index.bytes(), 9);
        index.forget(&Digest::of(b"a"), pack);
        index.forget(&Digest::of(b"a"), pack);
        assert_eq!(index.bytes(), 5);
    }
}
