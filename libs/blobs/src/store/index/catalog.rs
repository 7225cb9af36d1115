//! The part of the index that is in memory: the packs, the chunks in journals, the newest records
//! and the last uses.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Debug;
use std::sync::Arc;

use foldhash::fast::RandomState;
use runyard_types::Digest;

use super::UseTime;
use super::duplicates::DuplicateBytes;
use super::pack_uses::PackUses;
use super::record::{PackNumber, ProjectTag, Record};
use crate::pack::{PackEntry, PackId, pack_size};
use crate::store::{PackFile, PackName, StoreError};

/// The number of last uses that are known exactly. Beyond it, they move to the packs' [`PackUses`].
const EXACT_USES_MAX: usize = 200_000;

/// A file that holds chunks. A journal collects small writes until there are enough for a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::store) enum ChunkFile {
    Pack(PackName),
    /// A journal of this process, identified by the term in which it was created (0 if standalone)
    /// and its number in that term.
    Journal {
        term: u64,
        number: u64,
    },
}

/// A project's packs, from which a damaged index is rebuilt.
pub(in crate::store) trait PackSource: Debug + Send + Sync {
    /// Returns each pack's entries, or `None` if it is definitely missing or corrupt.
    fn entries(&self, packs: &[PackName]) -> Result<Vec<Option<Vec<PackEntry>>>, StoreError>;
}

/// Where a pack's records are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PackRecords {
    Buffered,
    OnDisk,
    /// The pack's own index is corrupt.
    Unreadable,
}

/// Kept to 80 bytes, because there are 60,000 per stored terabyte.
#[derive(Debug)]
pub(super) struct IndexedPack {
    pub(super) name: PackName,
    /// A position in `Catalog::projects`.
    pub(super) project: u32,
    chunk_count: u32,
    /// Total stored size of its entries.
    pub(super) entry_bytes: u32,
    pub(super) indexed_at: UseTime,
    pub(super) records: PackRecords,
    /// Whether this process has seen the pack in the store, and all its records can be found.
    is_visible: bool,
    /// Whether its chunks were only moved here, so that indexing it was not a use.
    is_moved: bool,
    uses: PackUses,
}

#[derive(Debug)]
pub(super) struct JournalChunk {
    pub(super) file: ChunkFile,
    pub(super) entry: PackEntry,
    pub(super) last_use: UseTime,
}

#[derive(Debug, Default)]
pub(super) struct ProjectCatalog {
    name: String,
    pub(super) tag: ProjectTag,
    pub(super) source: Option<Arc<dyn PackSource>>,
    /// The visible packs.
    pub(super) packs: BTreeMap<PackName, PackNumber>,
    /// The packs that an earlier process indexed, until a listing confirms them.
    pub(super) unconfirmed: Vec<PackNumber>,
    pub(super) journal_chunks: BTreeMap<Digest, JournalChunk>,
    /// Total stored size of the chunks in visible packs and journals, counting every copy.
    pub(super) bytes: u64,
    pub(super) duplicates: DuplicateBytes,
    /// Packs that collection has removed from the index, but not deleted yet.
    pub(super) evicted: BTreeSet<PackName>,
    /// How often this process has become the store's writer, so that a garbage collection of an
    /// earlier term changes nothing.
    pub(super) takeover_count: u64,
    /// Rises whenever a chunk may have left the index, other than by eviction.
    pub(super) removal_count: u64,
}

impl ProjectCatalog {
    pub(super) fn remove_journal_chunk(&mut self, id: &Digest) {
        if let Some(chunk) = self.journal_chunks.remove(id) {
            self.bytes -= u64::from(chunk.entry.stored_len);
        }
    }
}

/// The state of all projects. A method that takes `records` needs all records of one chunk, sorted.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) projects: Vec<ProjectCatalog>,
    project_numbers: HashMap<String, usize>,
    /// Boxed, so that the table's unused capacity costs little.
    pub(super) packs: HashMap<PackNumber, Box<IndexedPack>, RandomState>,
    pub(super) last_number: PackNumber,
    /// The records that are not on disk yet, and their packs.
    pub(super) buffer: BTreeSet<Record>,
    pub(super) buffered_packs: Vec<PackNumber>,
    /// The copies that a read has found corrupt.
    pub(super) corrupt: HashMap<PackNumber, HashSet<Digest>>,
    exact_uses: HashMap<(PackNumber, u16), UseTime, RandomState>,
    /// Rises when an earlier read of the database may lack records that are not in `buffer` either.
    pub(super) database_version: u64,
    /// Whether the database has to be rebuilt. Lookups fail meanwhile.
    pub(super) is_damaged: bool,
}

impl Catalog {
    /// Returns a project's position in `projects`, adding it if it is new.
    pub(super) fn project_number(&mut self, name: &str) -> usize {
        if let Some(number) = self.project_numbers.get(name) {
            return *number;
        }
        let [a, b, c, ..] = *Digest::of(name.as_bytes()).as_bytes();
        self.project_numbers.insert(name.to_owned(), self.projects.len());
        let name = name.to_owned();
        self.projects.push(ProjectCatalog { name, tag: [a, b, c], ..ProjectCatalog::default() });
        self.projects.len() - 1
    }

    /// Adds a pack that is not visible yet.
    pub(super) fn register(
        &mut self,
        project: usize,
        name: PackName,
        entries: &[PackEntry],
        records: PackRecords,
    ) -> PackNumber {
        self.last_number =
            self.last_number.checked_add(1).expect("a process writes far fewer than 2^31 packs");
        let bytes = entries.iter().map(|entry| entry.stored_len).fold(0, u32::saturating_add);
        self.insert(self.last_number, project, name, [entries.len() as u32, bytes], records);
        self.last_number
    }

    fn insert(
        &mut self,
        number: PackNumber,
        project: usize,
        name: PackName,
        [chunk_count, entry_bytes]: [u32; 2],
        records: PackRecords,
    ) {
        let pack = IndexedPack {
            name,
            project: project as u32,
            chunk_count,
            entry_bytes,
            indexed_at: UseTime::now(),
            records,
            is_visible: false,
            is_moved: false,
            uses: PackUses::default(),
        };
        self.packs.insert(number, Box::new(pack));
    }

    /// Makes a pack visible, in place of any other of its name.
    pub(super) fn reveal(&mut self, number: PackNumber) {
        let Some(pack) = self.packs.get_mut(&number) else { return };
        pack.is_visible = true;
        let project = &mut self.projects[pack.project as usize];
        project.bytes += u64::from(pack.entry_bytes);
        project.evicted.remove(&pack.name);
        if let Some(replaced) = project.packs.insert(pack.name, number) {
            pack.is_moved = false;
            project.duplicates.invalidate();
            self.forget(replaced);
        }
    }

    /// Adds a pack with its records in the buffer. It replaces the journals' copies of its chunks.
    /// `known` has the earlier records of each entry, and `last_uses` its time if it was only moved.
    pub(super) fn add_pack(
        &mut self,
        project: usize,
        name: PackName,
        entries: &[PackEntry],
        known: &[Vec<Record>],
        last_uses: Option<Vec<UseTime>>,
    ) {
        let number = self.register(project, name, entries, PackRecords::Buffered);
        self.packs.entry(number).and_modify(|pack| pack.is_moved = last_uses.is_some());
        self.reveal(number);

        let (tag, mut last_uses) = (self.projects[project].tag, last_uses.into_iter().flatten());
        for (record, known) in Record::of_pack(tag, number, entries).zip(known) {
            // The buffer also has this pack's earlier entries, which may be of the same chunk.
            let id = record.id();
            let copies = known.iter().chain(self.buffer.range(Record::bounds(tag, &id, &id)));
            let newest = copies.filter(|copy| self.pack_of(project, copy).is_some()).max();
            let superseded = newest.map_or(0, |copy| u64::from(copy.entry().stored_len));
            self.projects[project].duplicates.adjust(record.key(), 0, superseded);

            self.projects[project].remove_journal_chunk(&id);
            self.buffer.insert(record);
            if let Some(time) = last_uses.next() {
                self.record_use_of_copy(&record, time);
            }
        }
        self.buffered_packs.push(number);
    }

    pub(super) fn remove_pack(&mut self, project: usize, name: PackName) {
        if let Some(number) = self.projects[project].packs.remove(&name) {
            self.forget(number);
        }
    }

    /// Invalidates the records of a pack that is not among its project's `packs`.
    pub(super) fn forget(&mut self, number: PackNumber) {
        self.corrupt.remove(&number);
        if let Some(pack) = self.packs.remove(&number).filter(|pack| pack.is_visible) {
            self.projects[pack.project as usize].bytes -= u64::from(pack.entry_bytes);
        }
    }

    /// Reveals the unconfirmed packs that have the right size in the sorted `listed`, and forgets
    /// the others.
    pub(super) fn confirm(&mut self, project: usize, listed: &[PackFile]) {
        for number in std::mem::take(&mut self.projects[project].unconfirmed) {
            self.projects[project].duplicates.invalidate();
            let is_stored = self.packs.get(&number).is_some_and(|pack| {
                let size = pack_size(pack.chunk_count, pack.entry_bytes);
                let position = listed.binary_search_by_key(&pack.name, |file| file.name);
                position.is_ok_and(|position| listed[position].size == size)
            });
            if is_stored { self.reveal(number) } else { self.forget(number) }
        }
    }

    pub(super) fn forget_unconfirmed(&mut self) {
        (0..self.projects.len()).for_each(|project| self.confirm(project, &[]));
    }

    /// Returns what the database keeps of a pack, or `None` if it has been removed.
    pub(super) fn describe(&self, number: PackNumber) -> Option<Vec<u8>> {
        let pack = self.readable_pack(number)?;
        let mut bytes = pack.name.id.as_bytes().to_vec();
        bytes.extend(pack.name.generation.to_be_bytes());
        bytes.extend(pack.chunk_count.to_be_bytes());
        bytes.extend(pack.entry_bytes.to_be_bytes());
        bytes.extend(self.projects[pack.project as usize].name.bytes());
        Some(bytes)
    }

    /// Adds an unconfirmed pack from the output of [`Self::describe`].
    pub(super) fn load(&mut self, number: PackNumber, description: &[u8]) -> Option<()> {
        // A damaged page can list a row twice.
        if self.packs.contains_key(&number) {
            return None;
        }
        let (id, rest) = description.split_at_checked(32)?;
        let (generation, rest) = rest.split_first_chunk::<8>()?;
        let (chunk_count, rest) = rest.split_first_chunk::<4>()?;
        let (entry_bytes, project) = rest.split_first_chunk::<4>()?;

        let project = self.project_number(std::str::from_utf8(project).ok()?);
        let name =
            PackName { id: PackId::from_slice(id)?, generation: u64::from_be_bytes(*generation) };
        let sizes = [*chunk_count, *entry_bytes].map(u32::from_be_bytes);
        self.insert(number, project, name, sizes, PackRecords::OnDisk);
        self.projects[project].unconfirmed.push(number);
        Some(())
    }

    pub(super) fn readable_pack(&self, number: PackNumber) -> Option<&IndexedPack> {
        let pack: &IndexedPack = self.packs.get(&number)?;
        (pack.records != PackRecords::Unreadable).then_some(pack)
    }

    /// Returns whether the index has all chunks of a pack.
    pub(super) fn is_intact(&self, number: PackNumber) -> bool {
        self.readable_pack(number).is_some()
            && self.corrupt.get(&number).is_none_or(HashSet::is_empty)
    }

    /// Returns the pack of a record, if it is a visible one of `project`.
    pub(super) fn pack_of(&self, project: usize, record: &Record) -> Option<&IndexedPack> {
        let pack = self.readable_pack(record.pack());
        pack.filter(|pack| pack.is_visible && pack.project as usize == project)
    }

    /// Returns the copy that serves a chunk: the newest in a pack, or else the one in a journal.
    pub(super) fn serving_copy(
        &self,
        project: usize,
        id: &Digest,
        records: &[Record],
    ) -> Option<(ChunkFile, PackEntry)> {
        let in_pack = records.iter().rev().find_map(|record| {
            let pack = self.pack_of(project, record)?;
            let is_corrupt = self.corrupt.get(&record.pack()).is_some_and(|ids| ids.contains(id));
            (!is_corrupt).then(|| (ChunkFile::Pack(pack.name), record.entry()))
        });
        let journal_chunks = &self.projects[project].journal_chunks;
        in_pack.or_else(|| journal_chunks.get(id).map(|chunk| (chunk.file, chunk.entry)))
    }

    /// Returns the stored size of all copies of a chunk in packs but the newest.
    pub(super) fn duplicate_bytes(&self, project: usize, records: &[Record]) -> u64 {
        let copies = records.iter().rev().filter(|record| self.pack_of(project, record).is_some());
        copies.skip(1).map(|record| u64::from(record.entry().stored_len)).sum()
    }

    /// Returns a time that is not before the chunk's last use.
    pub(super) fn last_use(&self, project: usize, id: &Digest, records: &[Record]) -> UseTime {
        let in_packs = records.iter().filter_map(|record| {
            let pack = self.pack_of(project, record)?;
            let exact = self.exact_uses.get(&(record.pack(), record.position())).copied();
            let rounded = pack.uses.last_use(pack.chunk_count, record.position());
            exact.max(Some(rounded)).max((!pack.is_moved).then_some(pack.indexed_at))
        });
        let in_journal = self.projects[project].journal_chunks.get(id).map(|chunk| chunk.last_use);
        in_packs.chain(in_journal).max().unwrap_or_default()
    }

    /// Records a use with every copy of a chunk, since any of them may be the last to remain.
    pub(super) fn record_use(&mut self, project: usize, id: &Digest, records: &[Record]) {
        let now = UseTime::now();
        records.iter().for_each(|record| self.record_use_of_copy(record, now));
        if let Some(chunk) = self.projects[project].journal_chunks.get_mut(id) {
            chunk.last_use = now;
        }
    }

    fn record_use_of_copy(&mut self, record: &Record, time: UseTime) {
        if self.exact_uses.len() >= EXACT_USES_MAX {
            self.round_uses();
        }
        self.exact_uses.insert((record.pack(), record.position()), time);
    }

    pub(super) fn round_uses(&mut self) {
        for ((number, position), time) in self.exact_uses.drain() {
            if let Some(pack) = self.packs.get_mut(&number) {
                pack.uses.record(pack.chunk_count, position, time);
            }
        }
    }
}
