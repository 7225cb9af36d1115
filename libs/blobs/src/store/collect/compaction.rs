//! Carries out a garbage collection's plan in batches: copies the needed chunks, then evicts the old
//! packs from the index.
//!
//! A chunk is *marked* if a root reaches it or an attempt relies on it, and *needed* if it is marked
//! or was used recently.
//! `evicted_earlier` holds packs that have already left the index but are not deleted yet.

use std::collections::BTreeSet;

use bytes::Bytes;
use runyard_types::Digest;

use super::safeguard::Safeguard;
use super::{CollectError, Collection};
use crate::chunk::Chunk;
use crate::pack::{PACK_BYTES_TARGET, PackBuilder, PackEntry, decode_stored_chunk};
use crate::store::index::ChunkFile;
use crate::store::{PackName, StoreError};

/// Maximum packs per batch, whose names must fit in one log entry.
const BATCH_PACKS_MAX: usize = 1_000;
/// Maximum pack entries per batch, which bounds memory use.
const BATCH_ENTRIES_MAX: usize = 250_000;
/// Maximum bytes copied per batch, which bounds the extra space that compaction needs.
const BATCH_COPY_BYTES_MAX: u64 = 128 << 20;

impl Collection {
    /// Copies the needed chunks of the next planned packs to new packs, and serves them from there.
    /// Returns `false` if there is nothing left to [evict](Self::evict).
    ///
    /// # Errors
    /// Fails if the store is unavailable or full.
    pub fn copy_next_batch(&mut self) -> Result<bool, CollectError> {
        self.check_may_continue()?;
        if !self.evicted_earlier.is_empty() {
            return Ok(true);
        }

        self.read_next_batch()?;
        let marked = self.marked_in_batch()?;
        for (pack, entries) in &self.batch {
            self.verify_first_copies(pack.name, entries, &marked)?;
        }

        let mut builder =
            PackBuilder::new().map_err(StoreError::io("build a pack for", self.store.dir()))?;
        for i in 0..self.batch.len() {
            let (old_pack, entries) = &self.batch[i];
            for chunk in self.needed_chunks(old_pack.name, entries, &marked)? {
                if builder.stored_bytes() >= PACK_BYTES_TARGET || !builder.push(&chunk) {
                    self.write_copies(&mut builder)?;
                    // If it did not fit, the chunk would stay in its pack, and that pack remain.
                    builder.push(&chunk);
                }
            }
        }
        self.write_copies(&mut builder)?;
        Ok(!self.batch.is_empty())
    }

    /// Removes the batch's packs from the index, except those that serve a chunk that has become
    /// needed. Returns their names. Before deleting them, the caller must record them in the
    /// replicated state as condemned (about to be deleted).
    ///
    /// # Errors
    /// Fails if the collection was interrupted, or the index or the marks cannot be read.
    pub fn evict(&mut self) -> Result<Vec<PackName>, CollectError> {
        self.check_may_continue()?;

        // Roots may have been marked since the batch was copied.
        let marked = self.marked_in_batch()?;
        let count = self.evicted_earlier.len().min(BATCH_PACKS_MAX);
        let mut evicted: Vec<(PackName, u64)> = self.evicted_earlier.drain(..count).collect();
        for (pack, entries) in std::mem::take(&mut self.batch) {
            let is_needed = |id: &Digest, last_use| {
                // Only tests ever switch a safeguard off.
                Safeguard::CheckAtEviction.is_active()
                    && (self.needed.is_recent(last_use) || marked.binary_search(id).is_ok())
            };
            let index = &self.project.index;
            let is_evicted =
                index.evict(self.takeovers_at_start, pack.name, &entries, is_needed)?;
            if is_evicted.ok_or(CollectError::Interrupted)? {
                evicted.push((pack.name, pack.size));
            }
        }

        self.report.packs_deleted += evicted.len() as u64;
        self.report.freed_bytes += evicted.iter().map(|(_, size)| size).sum::<u64>();
        Ok(evicted.into_iter().map(|(pack, _)| pack).collect())
    }

    /// Returns the batch's marked chunks, sorted.
    fn marked_in_batch(&mut self) -> Result<Vec<Digest>, StoreError> {
        let entries = self.batch.iter().flat_map(|(_, entries)| entries);
        let mut ids: Vec<Digest> = entries.map(|entry| entry.id).collect();
        ids.sort_unstable();

        let mut marked = Vec::new();
        for id in ids {
            if self.needed.marked.contains(&id)? || self.needed.uploaded.contains(&id)? {
                marked.push(id);
            }
        }
        Ok(marked)
    }

    /// Moves planned packs to the batch. Packs that need no copying get batches of their own,
    /// because they can be deleted even if the disk is full.
    fn read_next_batch(&mut self) -> Result<(), CollectError> {
        // The last pack may exceed the limit, and small puts use the free space too.
        let copy_bytes_max = (self.project.files.space().free / 4).clamp(1, BATCH_COPY_BYTES_MAX);
        let (mut entry_count, mut copy_bytes) = (0, 0);
        while let Some(&pack) = self.packs_to_remove.front()
            && self.batch.len() < BATCH_PACKS_MAX
            && entry_count < BATCH_ENTRIES_MAX
            && copy_bytes < copy_bytes_max
            && (self.batch.is_empty() || (copy_bytes > 0) == (pack.needed_bytes > 0))
        {
            self.check_may_continue()?;
            self.packs_to_remove.pop_front();
            match self.project.read_pack_index(pack.name)? {
                Ok(entries) => {
                    entry_count += entries.len();
                    copy_bytes += pack.needed_bytes;
                    self.batch.push((pack, entries));
                }
                Err(error) => {
                    tracing::warn!(pack = %pack.name, %error, "collection skipped a corrupt pack");
                }
            }
        }
        Ok(())
    }

    /// Reads the needed chunks of which `pack` holds a second copy. If a first copy is corrupt, the
    /// read switches to an intact one, which is then kept.
    fn verify_first_copies(
        &self,
        pack: PackName,
        entries: &[PackEntry],
        marked: &[Digest],
    ) -> Result<(), StoreError> {
        let this_pack = ChunkFile::Pack(pack);
        let is_elsewhere = |file: Option<ChunkFile>| file.is_some_and(|file| file != this_pack);
        for entry in self.needed_entries(entries, marked, is_elsewhere)? {
            match self.project.read(&entry.id) {
                Ok(_) | Err(StoreError::NotFound(_) | StoreError::Corrupt(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the entries of needed chunks that are served from a file that `matches`. The file is
    /// `None` for a live chunk that has left the index because a read found it missing or corrupt.
    fn needed_entries(
        &self,
        entries: &[PackEntry],
        marked: &[Digest],
        matches: impl Fn(Option<ChunkFile>) -> bool,
    ) -> Result<Vec<PackEntry>, StoreError> {
        let ids: Vec<Digest> = entries.iter().map(|entry| entry.id).collect();
        let (mut needed, mut seen) = (Vec::new(), BTreeSet::new());
        for (entry, found) in entries.iter().zip(self.project.index.peek_all(&ids)?) {
            let (file, last_use) = found.map(|(file, _, last_use)| (file, last_use)).unzip();
            let is_needed =
                self.needed.is_recent(last_use) || marked.binary_search(&entry.id).is_ok();
            if is_needed && matches(file) && seen.insert(entry.id) {
                needed.push(*entry);
            }
        }
        Ok(needed)
    }

    /// Reads and verifies the needed chunks that `pack` serves, or that no file serves. An
    /// unreadable chunk is left out, so that it keeps the pack from being evicted.
    fn needed_chunks(
        &self,
        pack: PackName,
        entries: &[PackEntry],
        marked: &[Digest],
    ) -> Result<impl Iterator<Item = Chunk> + use<>, CollectError> {
        self.check_may_continue()?;
        let this_pack = ChunkFile::Pack(pack);
        let needed =
            self.needed_entries(entries, marked, |file| file.is_none_or(|file| file == this_pack))?;
        let bytes = if needed.is_empty() { None } else { self.project.read_pack(pack)? };
        let bytes = bytes.unwrap_or_default();

        Ok(needed.into_iter().filter_map(move |entry| {
            let chunk = verified_chunk(&bytes, &entry);
            if chunk.is_none() {
                tracing::warn!(%pack, chunk = %entry.id, "collection kept a pack with a corrupt chunk");
            }
            chunk
        }))
    }

    fn write_copies(&mut self, builder: &mut PackBuilder) -> Result<(), CollectError> {
        if builder.is_empty() {
            return Ok(());
        }

        let pack = builder.finish();
        let name = self.project.write_pack(&self.writer, &pack)?;
        if !self.project.index.add_compacted(self.takeovers_at_start, name, &pack.entries)? {
            return Err(CollectError::Interrupted);
        }
        self.report.packs_written += 1;
        self.report.copied_bytes += pack.size;
        Ok(())
    }
}

/// Returns a verified chunk of the pack `bytes`. It is a copy, so it does not keep them in memory.
pub(super) fn verified_chunk(bytes: &Bytes, entry: &PackEntry) -> Option<Chunk> {
    let stored = bytes.get(entry.offset as usize..)?.get(..entry.stored_len as usize)?;
    let data = decode_stored_chunk(entry, Bytes::copy_from_slice(stored)).ok()?;
    Some(Chunk { id: entry.id, data })
}
