//! The chunk index's operations for garbage collection. None of them updates a chunk's last use.
//!
//! Several files may hold a chunk. The one that the index points to *serves* it.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry as Slot;

use runyard_types::Digest;

use super::{ChunkFile, ChunkIndex, UseTime, stored_bytes};
use crate::pack::PackEntry;
use crate::store::PackName;

impl ChunkIndex {
    /// Prepares for this process to become the store's writer. Another leader may have used the
    /// packs that this process evicted without committing their deletion, so they are scanned like
    /// any other.
    pub(in crate::store) fn begin_term(&mut self) {
        self.takeover_count += 1;
        self.evicted.clear();
    }

    pub(in crate::store) fn takeover_count(&self) -> u64 {
        self.takeover_count
    }

    /// Returns the file that serves a chunk, the chunk's stored size, and its last use.
    pub(in crate::store) fn peek(&self, id: &Digest) -> Option<(ChunkFile, u32, UseTime)> {
        let location = self.chunks.get(id)?;
        Some((
            self.files[location.file_number as usize].file,
            location.stored_len,
            location.last_use(),
        ))
    }

    /// Iterates over all chunks, with what [`Self::peek`] returns for each.
    pub(in crate::store) fn chunks(
        &self,
    ) -> impl Iterator<Item = (&Digest, ChunkFile, u32, UseTime)> {
        let chunks = self.chunks.iter();
        chunks.map(|(id, location)| {
            (
                id,
                self.files[location.file_number as usize].file,
                location.stored_len,
                location.last_use(),
            )
        })
    }

    /// Returns when a pack was indexed and the stored size of its entries, or `None` unless its
    /// index has been read.
    pub(in crate::store) fn pack_summary(&self, pack: PackName) -> Option<(UseTime, u64)> {
        let file = &self.files[*self.packs.get(&pack)? as usize];
        Some((file.indexed_at, file.entry_bytes?))
    }

    /// Returns the packs that hold second copies of chunks.
    pub(in crate::store) fn packs_with_duplicates(&self) -> Vec<PackName> {
        let packs = self.packs.iter();
        let packs = packs.filter(|(_, number)| self.files[**number as usize].has_duplicates);
        packs.map(|(name, _)| *name).collect()
    }

    /// Indexes `pack`, and serves from it those of its chunks that are missing or in one of the
    /// `old_packs`. Chunks keep their last use.
    pub(in crate::store) fn relocate(
        &mut self,
        pack: PackName,
        entries: &[PackEntry],
        old_packs: &BTreeSet<PackName>,
    ) {
        let number = self.register_file(ChunkFile::Pack(pack));
        let mut has_duplicates = false;
        for entry in entries {
            let Some(location) = self.chunks.get_mut(&entry.id) else {
                self.add(ChunkFile::Pack(pack), &[*entry]);
                continue;
            };
            let old_file = &mut self.files[location.file_number as usize];
            if matches!(old_file.file, ChunkFile::Pack(name) if old_packs.contains(&name)) {
                old_file.has_duplicates = true;
                location.move_to(number, entry, &mut self.bytes);
            }
            has_duplicates |= location.file_number != number;
        }

        let file = &mut self.files[number as usize];
        file.has_duplicates = has_duplicates;
        file.entry_bytes = Some(stored_bytes(entries));
    }

    /// Removes `pack` and the chunks that it serves, unless one of them `is_needed`. `entries` is
    /// the pack's index. Returns whether the pack was removed.
    ///
    /// `is_needed` gets a chunk's last use, or `None` if no file serves it. The pack may then hold
    /// its only copy.
    pub(in crate::store) fn evict(
        &mut self,
        pack: PackName,
        entries: &[PackEntry],
        is_needed: impl Fn(&Digest, Option<UseTime>) -> bool,
    ) -> bool {
        let Some(&number) = self.packs.get(&pack) else { return false };
        let is_still_needed = |entry: &PackEntry| match self.chunks.get(&entry.id) {
            Some(location) => {
                location.file_number == number && is_needed(&entry.id, Some(location.last_use()))
            }
            None => is_needed(&entry.id, None),
        };
        if entries.iter().any(is_still_needed) {
            return false;
        }

        let count_before = self.chunks.len();
        for entry in entries {
            if let Slot::Occupied(slot) = self.chunks.entry(entry.id)
                && slot.get().file_number == number
            {
                self.bytes -= u64::from(slot.remove().stored_len);
            }
        }
        if self.chunks.len() < count_before {
            // Another pack may hold a copy of a removed chunk. It must not count as uploaded.
            // A partial file may hold chunks that the index lacks.
            self.files.iter_mut().for_each(|file| file.is_partial |= file.has_duplicates);
        }

        self.packs.remove(&pack);
        self.free_numbers.push(number);
        self.evicted.insert(pack);
        true
    }

    /// Returns the packs that were evicted and still have to be deleted.
    pub(in crate::store) fn evicted_packs(&self) -> Vec<PackName> {
        self.evicted.iter().copied().collect()
    }

    pub(in crate::store) fn record_deletion(&mut self, pack: PackName) {
        self.evicted.remove(&pack);
    }

    /// Removes packs that another writer has deleted or is about to, and the chunks that they serve.
    pub(in crate::store) fn drop_packs(&mut self, packs: &BTreeSet<PackName>) {
        let numbers = packs.iter().filter_map(|pack| self.packs.remove(pack)).collect();
        self.drop_files(&numbers);
    }
}
