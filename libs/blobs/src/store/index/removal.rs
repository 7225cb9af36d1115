//! The chunk index's operations for garbage collection. None of them updates a chunk's last use.

use std::collections::BTreeSet;

use runyard_types::Digest;

use super::catalog::Catalog;
use super::record::Record;
use super::{ChunkFile, ChunkIndex, LOOKUP_BATCH, UseTime};
use crate::pack::PackEntry;
use crate::store::{PackName, StoreError};

/// The file that serves a chunk, the chunk's stored size, and its last use.
type ChunkState = (ChunkFile, u32, UseTime);
/// A chunk and its [`ChunkState`].
type ListedChunk = (Digest, ChunkFile, u32, UseTime);

impl ChunkIndex {
    /// Prepares for this process to become the store's writer. Another leader may have used the
    /// packs that this process evicted without committing their deletion, so they are scanned like
    /// any other.
    pub(in crate::store) fn begin_term(&self) {
        self.with_project(|project| {
            project.takeover_count += 1;
            project.evicted.clear();
        });
    }

    pub(in crate::store) fn takeover_count(&self) -> u64 {
        self.with_project(|project| project.takeover_count)
    }

    /// Returns a number that rises whenever a chunk may have left the index, other than by eviction.
    pub(in crate::store) fn removal_count(&self) -> u64 {
        self.with_project(|project| project.removal_count)
    }

    pub(in crate::store) fn peek(&self, id: &Digest) -> Result<Option<ChunkState>, StoreError> {
        Ok(self.peek_all(&[*id])?[0])
    }

    pub(in crate::store) fn peek_all(
        &self,
        ids: &[Digest],
    ) -> Result<Vec<Option<ChunkState>>, StoreError> {
        let mut states = Vec::with_capacity(ids.len());
        for ids in ids.chunks(LOOKUP_BATCH) {
            let (catalog, records) = self.lock_with_records(ids)?;
            let chunks = ids.iter().zip(&records);
            states.extend(chunks.map(|(id, records)| self.state(&catalog, id, records)));
        }
        Ok(states)
    }

    /// Returns the next `count` chunks in the order of their digests, or fewer at the end.
    pub(in crate::store) fn chunks_after(
        &self,
        after: Option<Digest>,
        count: usize,
    ) -> Result<Vec<ListedChunk>, StoreError> {
        let highest = Digest::from_bytes([u8::MAX; 32]);
        let (mut chunks, mut after) = (Vec::new(), after);
        while chunks.len() < count && after != Some(highest) {
            let first = after.unwrap_or(Digest::from_bytes([0; 32]));
            let bounds = Record::bounds(self.tag, &first, &highest);
            let is_next = |record: &&Record| bounds.contains(*record) && Some(record.id()) > after;
            let wanted = (count - chunks.len()).max(count / 8);
            let (catalog, mut records) = self.store.read(|| {
                let (mut records, mut key) = (Vec::<Record>::new(), bounds.start().key());
                loop {
                    let row = self.store.chunk_row(key)?;
                    records.extend(row.records.iter().filter(is_next));
                    if records.len() >= wanted || *row.keys.end() >= bounds.end().key() {
                        return Ok(records);
                    }
                    key = row.keys.end() + 1;
                }
            })?;

            // The page ends where the rows or the buffer have given enough.
            let buffered = catalog.buffer.range(bounds.clone()).filter(is_next);
            let ends = [records.get(wanted - 1), buffered.clone().nth(wanted - 1)];
            let last = ends.into_iter().flatten().map(Record::id).min().unwrap_or(highest);
            records.extend(buffered.take_while(|record| record.id() <= last));
            records.sort();

            let in_journals = catalog.projects[self.project].journal_chunks.range(first..=last);
            let in_packs = records.chunk_by(|a, b| a.id() == b.id());
            let mut page: Vec<_> = in_packs.map(|copies| (copies[0].id(), copies)).collect();
            page.extend(in_journals.map(|(id, _)| (*id, &records[..0])));
            page.retain(|(id, _)| Some(*id) > after && *id <= last);
            page.sort_by_key(|(id, _)| *id);
            page.dedup_by_key(|(id, _)| *id);

            chunks.extend(page.into_iter().filter_map(|(id, copies)| {
                let (file, stored_len, last_use) = self.state(&catalog, &id, copies)?;
                Some((id, file, stored_len, last_use))
            }));
            after = Some(last);
        }
        chunks.truncate(count);
        Ok(chunks)
    }

    /// Returns when a pack was indexed and the stored size of its entries, or `None` unless its
    /// index has been read.
    pub(in crate::store) fn pack_summary(&self, pack: PackName) -> Option<(UseTime, u64)> {
        let catalog = self.store.catalog();
        let pack = catalog.readable_pack(*catalog.projects[self.project].packs.get(&pack)?)?;
        Some((pack.indexed_at, pack.entry_bytes.into()))
    }

    /// Adds a pack that compaction wrote. It serves its chunks, which keep their last use. Returns
    /// `false` and adds nothing if `takeover_count` is outdated.
    pub(in crate::store) fn add_compacted(
        &self,
        takeover_count: u64,
        pack: PackName,
        entries: &[PackEntry],
    ) -> Result<bool, StoreError> {
        let ids: Vec<Digest> = entries.iter().map(|entry| entry.id).collect();
        let (mut catalog, records) = self.lock_with_records(&ids)?;
        if catalog.projects[self.project].takeover_count != takeover_count {
            return Ok(false);
        }

        let chunks = ids.iter().zip(&records);
        let last_uses =
            chunks.map(|(id, records)| catalog.last_use(self.project, id, records)).collect();
        catalog.add_pack(self.project, pack, entries, &records, Some(last_uses));
        drop(catalog);
        self.store.sync_in_background();
        Ok(true)
    }

    /// Removes `pack`, unless it serves a chunk that `is_needed`. `entries` is the pack's index.
    /// Returns whether the pack was removed, or `None` if `takeover_count` is outdated.
    ///
    /// `is_needed` runs under the catalog's lock. It gets a chunk's last use, or `None` if no file
    /// serves it. The pack may then hold its only copy.
    pub(in crate::store) fn evict(
        &self,
        takeover_count: u64,
        pack: PackName,
        entries: &[PackEntry],
        is_needed: impl Fn(&Digest, Option<UseTime>) -> bool,
    ) -> Result<Option<bool>, StoreError> {
        let ids: Vec<Digest> = entries.iter().map(|entry| entry.id).collect();
        let (mut catalog, records) = self.lock_with_records(&ids)?;
        let project = &catalog.projects[self.project];
        if project.takeover_count != takeover_count {
            return Ok(None);
        }

        let is_still_needed =
            ids.iter().zip(&records).any(|(id, records)| match self.state(&catalog, id, records) {
                Some((file, _, last_use)) => {
                    file == ChunkFile::Pack(pack) && is_needed(id, Some(last_use))
                }
                None => is_needed(id, None),
            });
        if is_still_needed || !project.packs.contains_key(&pack) {
            return Ok(Some(false));
        }

        let shared: BTreeSet<&Vec<Record>> = records.iter().filter(|all| all.len() > 1).collect();
        let before: Vec<u64> =
            shared.iter().map(|copies| catalog.duplicate_bytes(self.project, copies)).collect();
        catalog.remove_pack(self.project, pack);
        for (copies, before) in shared.into_iter().zip(before) {
            let after = catalog.duplicate_bytes(self.project, copies);
            catalog.projects[self.project].duplicates.adjust(copies[0].key(), before, after);
        }
        catalog.projects[self.project].evicted.insert(pack);
        Ok(Some(true))
    }

    /// Returns the packs that were evicted and still have to be deleted.
    pub(in crate::store) fn evicted_packs(&self) -> Vec<PackName> {
        self.with_project(|project| project.evicted.iter().copied().collect())
    }

    pub(in crate::store) fn record_deletion(&self, pack: PackName) {
        self.with_project(|project| project.evicted.remove(&pack));
    }

    /// Removes packs that another writer has deleted or is about to.
    pub(in crate::store) fn drop_packs(&self, packs: &BTreeSet<PackName>) {
        let mut catalog = self.store.catalog();
        catalog.projects[self.project].removal_count += 1;
        catalog.projects[self.project].duplicates.invalidate();
        packs.iter().for_each(|pack| catalog.remove_pack(self.project, *pack));
    }

    fn state(&self, catalog: &Catalog, id: &Digest, records: &[Record]) -> Option<ChunkState> {
        let (file, entry) = catalog.serving_copy(self.project, id, records)?;
        Some((file, entry.stored_len, catalog.last_use(self.project, id, records)))
    }
}
