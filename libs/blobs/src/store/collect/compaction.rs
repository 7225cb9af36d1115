//! Carries out a garbage collection's plan in batches: copies the needed chunks, then evicts the old
//! packs from the index.
//!
//! A chunk is *marked* if a root reaches it, and *needed* if it is marked or was used recently.
//! `evicted_earlier` holds packs that have already left the index but are not deleted yet.

use std::collections::BTreeSet;
use std::sync::RwLockWriteGuard;

use bytes::Bytes;

use super::safeguard::Safeguard;
use super::{CollectError, Collection, read_lock_index, write_lock_index};
use crate::chunk::Chunk;
use crate::pack::{PACK_BYTES_TARGET, PackBuilder, PackEntry, decode_stored_chunk};
use crate::store::index::{ChunkFile, ChunkIndex};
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
        let old_packs: BTreeSet<PackName> = self.batch.iter().map(|(pack, _)| pack.name).collect();
        for (pack, entries) in &self.batch {
            self.verify_first_copies(pack.name, entries)?;
        }

        let mut builder =
            PackBuilder::new().map_err(StoreError::io("build a pack for", self.store.dir()))?;
        for i in 0..self.batch.len() {
            let (old_pack, entries) = &self.batch[i];
            for chunk in self.needed_chunks(old_pack.name, entries)? {
                if builder.stored_bytes() >= PACK_BYTES_TARGET || !builder.push(&chunk) {
                    self.write_copies(&mut builder, &old_packs)?;
                    // If it did not fit, the chunk would stay in its pack, and that pack remain.
                    builder.push(&chunk);
                }
            }
        }
        self.write_copies(&mut builder, &old_packs)?;
        Ok(!self.batch.is_empty())
    }

    /// Removes the batch's packs from the index, except those that serve a chunk that has become
    /// needed. Returns their names. Before deleting them, the caller must record them in the
    /// replicated state as condemned (about to be deleted).
    ///
    /// # Errors
    /// Fails if the collection was interrupted.
    pub fn evict(&mut self) -> Result<Vec<PackName>, CollectError> {
        self.check_may_continue()?;

        let count = self.evicted_earlier.len().min(BATCH_PACKS_MAX);
        let mut evicted: Vec<(PackName, u64)> = self.evicted_earlier.drain(..count).collect();
        for (pack, entries) in std::mem::take(&mut self.batch) {
            let is_needed = |id: &_, last_use| match last_use {
                // Only tests ever switch a safeguard off.
                _ if !Safeguard::CheckAtEviction.is_active() => false,
                Some(last_use) => self.needed.contains(id, last_use),
                None => self.needed.is_marked(id),
            };
            if self.index_of_this_term()?.evict(pack.name, &entries, is_needed) {
                evicted.push((pack.name, pack.size));
            }
        }

        self.report.packs_deleted += evicted.len() as u64;
        self.report.freed_bytes += evicted.iter().map(|(_, size)| size).sum::<u64>();
        Ok(evicted.into_iter().map(|(pack, _)| pack).collect())
    }

    /// Moves planned packs to the batch. Packs that need no copying get batches of their own,
    /// because they can be deleted even if the disk is full.
    fn read_next_batch(&mut self) -> Result<(), CollectError> {
        let (mut entry_count, mut copy_bytes) = (0, 0);
        while let Some(&pack) = self.packs_to_remove.front()
            && self.batch.len() < BATCH_PACKS_MAX
            && entry_count < BATCH_ENTRIES_MAX
            && copy_bytes < BATCH_COPY_BYTES_MAX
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
    fn verify_first_copies(&self, pack: PackName, entries: &[PackEntry]) -> Result<(), StoreError> {
        let this_pack = ChunkFile::Pack(pack);
        for entry in self.needed_entries(entries, |file| file.is_some_and(|file| file != this_pack))
        {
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
        matches: impl Fn(Option<ChunkFile>) -> bool,
    ) -> Vec<PackEntry> {
        let index = read_lock_index(&self.project);
        let mut seen = BTreeSet::new();
        let is_needed = |entry: &&PackEntry| {
            let is_wanted = match index.peek(&entry.id) {
                Some((file, _, last_use)) => {
                    matches(Some(file)) && self.needed.contains(&entry.id, last_use)
                }
                None => matches(None) && self.needed.is_marked(&entry.id),
            };
            is_wanted && seen.insert(entry.id)
        };
        entries.iter().filter(is_needed).copied().collect()
    }

    /// Reads and verifies the needed chunks that `pack` serves, or that no file serves. An
    /// unreadable chunk is left out, so that it keeps the pack from being evicted.
    fn needed_chunks(
        &self,
        pack: PackName,
        entries: &[PackEntry],
    ) -> Result<impl Iterator<Item = Chunk> + use<>, CollectError> {
        self.check_may_continue()?;
        let this_pack = ChunkFile::Pack(pack);
        let needed = self.needed_entries(entries, |file| file.is_none_or(|file| file == this_pack));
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

    fn write_copies(
        &mut self,
        builder: &mut PackBuilder,
        old_packs: &BTreeSet<PackName>,
    ) -> Result<(), CollectError> {
        if builder.is_empty() {
            return Ok(());
        }

        let pack = builder.finish();
        let name = self.project.write_pack(&self.writer, &pack)?;
        self.index_of_this_term()?.relocate(name, &pack.entries, old_packs);
        self.report.packs_written += 1;
        self.report.copied_bytes += pack.size;
        Ok(())
    }

    /// Locks the index. Fails if this process has become the writer again since the collection began.
    fn index_of_this_term(&self) -> Result<RwLockWriteGuard<'_, ChunkIndex>, CollectError> {
        let index = write_lock_index(&self.project);
        if index.takeover_count() == self.takeovers_at_start {
            Ok(index)
        } else {
            Err(CollectError::Interrupted)
        }
    }
}

/// Returns a verified chunk of the pack `bytes`. It is a copy, so it does not keep them in memory.
pub(super) fn verified_chunk(bytes: &Bytes, entry: &PackEntry) -> Option<Chunk> {
    let stored = bytes.get(entry.offset as usize..)?.get(..entry.stored_len as usize)?;
    let data = decode_stored_chunk(entry, Bytes::copy_from_slice(stored)).ok()?;
    Some(Chunk { id: entry.id, data })
}
