//! The index from chunk digests to their locations in the store. It is a cache of the packs' own
//! indexes, on the coordinator's disk.
//!
//! The database says only what a pack contains, which never changes. The catalog in memory says which
//! packs exist, and learns that from the store alone. A stale database thus never claims a chunk.
//!
//! Several files may hold a chunk. The newest pack with an intact copy *serves* it.
//!
//! Every lookup that can tell a caller "the store has this chunk" also records the time. Collection
//! removes a chunk only under the catalog's lock, and only if it was not used recently.

mod catalog;
mod database;
mod directory;
mod duplicates;
mod loader;
mod pack_uses;
mod partitions;
mod record;
mod removal;
mod store_index;
#[cfg(test)]
mod tests;
mod use_time;

use std::path::PathBuf;
use std::sync::{Arc, MutexGuard};

use runyard_types::Digest;

use super::{PackFile, PackName, StoreError};
use crate::pack::{PackEntry, PackId};
use catalog::{Catalog, JournalChunk, PackRecords, ProjectCatalog};
pub(super) use catalog::{ChunkFile, PackSource};
pub(super) use loader::PackLoader;
use record::{ProjectTag, Record};
pub(super) use store_index::{READ_BATCH_PACKS, StoreIndex};
pub(super) use use_time::UseTime;

/// The number of chunks that are looked up under one lock.
const LOOKUP_BATCH: usize = 1_024;
/// Uploads wait for the database while the buffer has this multiple of its usual size.
const UPLOAD_BUFFER_FACTOR: usize = 4;
/// The number of chunks that a project's journals may hold whatever the other projects have.
const JOURNAL_CHUNKS_MIN: usize = 1_024;

/// The locked catalog, and all records of each requested chunk.
type LockedRecords<'a> = (MutexGuard<'a, Catalog>, Vec<Vec<Record>>);

/// A project's chunk index. A lookup may read the local disk. If that fails, the error is transient.
#[derive(Debug)]
pub(super) struct ChunkIndex {
    store: Arc<StoreIndex>,
    /// A position in `Catalog::projects`.
    project: usize,
    tag: ProjectTag,
}

impl ChunkIndex {
    pub(super) fn new(store: &Arc<StoreIndex>, name: &str, source: Arc<dyn PackSource>) -> Self {
        let mut catalog = store.catalog();
        let project = catalog.project_number(name);
        catalog.projects[project].source = Some(source);
        Self { store: Arc::clone(store), project, tag: catalog.projects[project].tag }
    }

    /// Returns whether an earlier process has indexed packs that [`Self::confirm_packs`] has not
    /// checked yet.
    pub(super) fn has_unconfirmed_packs(&self) -> bool {
        self.with_project(|project| !project.unconfirmed.is_empty())
    }

    /// Takes over those packs of an earlier process that have the right size in the sorted `listed`.
    pub(super) fn confirm_packs(&self, listed: &[PackFile]) {
        self.store.catalog().confirm(self.project, listed);
    }

    /// Adds a newly written pack, which may replace a corrupt one. Writes nothing. Chunks that only move
    /// out of journals keep their last use.
    pub(super) fn add_pack(&self, pack: PackName, entries: &[PackEntry]) {
        let (mut catalog, known) = self.lock_for_adding(entries);
        let journal_chunks = &catalog.projects[self.project].journal_chunks;
        let last_uses =
            entries.iter().map(|entry| Some(journal_chunks.get(&entry.id)?.last_use)).collect();
        catalog.add_pack(self.project, pack, entries, &known, last_uses);
        drop(catalog);
        self.store.sync_in_background();
    }

    /// Applies backpressure to uploads: waits or fails if the database does not keep up.
    pub(super) fn wait_for_capacity(&self) -> Result<(), StoreError> {
        if self.store.catalog().buffer.len() < UPLOAD_BUFFER_FACTOR * self.store.buffer_records {
            return Ok(());
        }
        // This fails during a rebuild, which can take minutes.
        drop(self.lock_with_records(&[])?);
        self.store.sync()
    }

    /// Records a pack as unreadable, so that it is not scanned repeatedly.
    pub(super) fn add_damaged_pack(&self, pack: PackName) {
        let mut catalog = self.store.catalog();
        let number = catalog.register(self.project, pack, &[], PackRecords::Unreadable);
        catalog.reveal(number);
    }

    pub(super) fn add_journal_chunks(&self, file: ChunkFile, entries: &[PackEntry]) {
        self.with_project(|project| {
            let last_use = UseTime::now();
            for &entry in entries {
                project.remove_journal_chunk(&entry.id);
                project.journal_chunks.insert(entry.id, JournalChunk { file, entry, last_use });
                project.bytes += u64::from(entry.stored_len);
            }
        });
    }

    /// Returns whether the project's journal should become a pack, to free the memory of its entries.
    pub(super) fn has_too_many_journal_chunks(&self) -> bool {
        let catalog = self.store.catalog();
        let count = |project: &ProjectCatalog| project.journal_chunks.len();
        count(&catalog.projects[self.project]) > JOURNAL_CHUNKS_MIN
            && catalog.projects.iter().map(count).sum::<usize>() > self.store.buffer_records
    }

    /// Removes chunks that are only in journals. All journals have been converted to packs by now,
    /// so such chunks are lost.
    pub(super) fn drop_journal_only_chunks(&self) {
        self.with_project(|project| {
            for chunk in std::mem::take(&mut project.journal_chunks).into_values() {
                project.bytes -= u64::from(chunk.entry.stored_len);
                project.removal_count += 1;
            }
        });
    }

    /// Returns the file that serves a chunk, and the chunk's entry. Records a use.
    pub(super) fn find(&self, id: &Digest) -> Result<Option<(ChunkFile, PackEntry)>, StoreError> {
        let (mut catalog, records) = self.lock_with_records(&[*id])?;
        catalog.record_use(self.project, id, &records[0]);
        Ok(catalog.serving_copy(self.project, id, &records[0]))
    }

    /// Returns the chunks that the project lacks, and records a use of the others. Many `ids` are
    /// much faster if they are sorted.
    pub(super) fn missing(&self, ids: &[Digest]) -> Result<Vec<Digest>, StoreError> {
        let mut missing = Vec::new();
        for ids in ids.chunks(LOOKUP_BATCH) {
            let (mut catalog, records) = self.lock_with_records(ids)?;
            for (id, records) in ids.iter().zip(&records) {
                match catalog.serving_copy(self.project, id, records) {
                    Some(_) => catalog.record_use(self.project, id, records),
                    None => missing.push(*id),
                }
            }
        }
        Ok(missing)
    }

    /// Returns all copies of a chunk in packs, newest first, including those that were found corrupt.
    pub(super) fn copies(&self, id: &Digest) -> Result<Vec<(PackName, PackEntry)>, StoreError> {
        let (catalog, records) = self.lock_with_records(&[*id])?;
        let copy =
            |record: &Record| Some((catalog.pack_of(self.project, record)?.name, record.entry()));
        Ok(records[0].iter().rev().filter_map(copy).collect())
    }

    /// Stops serving a chunk from `file`, where it was found corrupt. The file is then reported as
    /// absent, so that it can be uploaded again.
    pub(super) fn remove_corrupt_chunk(&self, id: &Digest, file: ChunkFile) {
        let mut catalog = self.store.catalog();
        let project = &mut catalog.projects[self.project];
        project.removal_count += 1;
        if project.journal_chunks.get(id).is_some_and(|chunk| chunk.file == file) {
            project.remove_journal_chunk(id);
        } else if let ChunkFile::Pack(pack) = file
            && let Some(&number) = project.packs.get(&pack)
        {
            catalog.corrupt.entry(number).or_default().insert(*id);
        }
    }

    /// Records that a copy is intact, in case it was found corrupt before.
    pub(super) fn restore_copy(&self, id: &Digest, pack: PackName) {
        let mut catalog = self.store.catalog();
        if let Some(&number) = catalog.projects[self.project].packs.get(&pack) {
            catalog.corrupt.entry(number).and_modify(|ids| _ = ids.remove(id));
        }
    }

    /// Returns whether a pack's index has been read or found corrupt.
    pub(super) fn knows_pack(&self, pack: PackName) -> bool {
        self.with_project(|project| project.packs.contains_key(&pack))
    }

    /// Returns whether all chunks of a stored pack are in the index.
    pub(super) fn is_intact(&self, pack: PackName) -> bool {
        let catalog = self.store.catalog();
        let number = catalog.projects[self.project].packs.get(&pack);
        number.is_some_and(|number| catalog.is_intact(*number))
    }

    /// Returns the name of an intact copy of the pack `id`.
    pub(super) fn pack_name(&self, id: PackId) -> Option<PackName> {
        let catalog = self.store.catalog();
        let names = PackName::plain(id)..=PackName { id, generation: u64::MAX };
        let mut copies = catalog.projects[self.project].packs.range(names);
        copies.find(|(_, number)| catalog.is_intact(**number)).map(|(name, _)| *name)
    }

    /// Returns all packs, sorted.
    pub(super) fn packs(&self) -> Vec<PackName> {
        self.with_project(|project| project.packs.keys().copied().collect())
    }

    /// Returns the total stored size of the chunks, counting each once. It may count second copies
    /// while [`Self::count_duplicates`] continues in the background.
    pub(super) fn bytes(&self) -> u64 {
        self.count_duplicates();
        self.with_project(|project| project.bytes.saturating_sub(project.duplicates.total))
    }

    /// Counts the second copies if their size is outdated: at once in a small project, and else in
    /// the background.
    pub(super) fn count_duplicates(&self) {
        let Some(key) = self.with_project(|project| project.duplicates.next_key()) else { return };
        if key == 0 {
            // After an error, the next call tries again.
            let _ = self.store.count_next_duplicates(self.project);
        }
        self.store.sync_in_background();
    }

    /// Returns a directory on the coordinator's own disk, for temporary files without a name.
    pub(super) fn temp_dir(&self) -> Result<PathBuf, StoreError> {
        self.store.dir.path().map(PathBuf::from).map_err(|error| self.store.access_error(error))
    }

    fn with_project<T>(&self, access: impl FnOnce(&mut ProjectCatalog) -> T) -> T {
        access(&mut self.store.catalog().projects[self.project])
    }

    /// Looks up the entries of a new pack. That only finds second copies, so it may fail.
    fn lock_for_adding(&self, entries: &[PackEntry]) -> LockedRecords<'_> {
        let ids: Vec<Digest> = entries.iter().map(|entry| entry.id).collect();
        self.lock_with_records(&ids).unwrap_or_else(|_| {
            let mut catalog = self.store.catalog();
            catalog.projects[self.project].duplicates.invalidate();
            (catalog, vec![Vec::new(); ids.len()])
        })
    }

    fn lock_with_records(&self, ids: &[Digest]) -> Result<LockedRecords<'_>, StoreError> {
        let bounds: Vec<_> = ids.iter().map(|id| Record::bounds(self.tag, id, id)).collect();
        let (catalog, mut found) = self.store.read(|| {
            let mut found: Vec<Vec<Record>> = Vec::with_capacity(ids.len());
            while let Some(next) = bounds.get(found.len()) {
                let row = self.store.chunk_row(next.start().key())?;
                let rest = bounds[found.len()..].iter();
                for chunk in rest.take_while(|chunk| row.keys.contains(&chunk.start().key())) {
                    let start = row.records.partition_point(|record| record < chunk.start());
                    let end = row.records.partition_point(|record| record <= chunk.end());
                    found.push(row.records[start..end].to_vec());
                }
            }
            Ok(found)
        })?;

        for (records, chunk) in found.iter_mut().zip(bounds) {
            records.extend(catalog.buffer.range(chunk));
            records.sort_unstable();
            records.dedup();
        }
        Ok((catalog, found))
    }
}
