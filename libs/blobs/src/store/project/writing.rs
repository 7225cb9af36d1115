//! A project's write path: small puts through the journal or as small packs, and pack uploads.
//!
//! A writer is *fenced* once another coordinator has become the writer.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use fs_err::File;

use super::ProjectStore;
use crate::chunk::{CHUNK_BYTES_MAX, Chunk};
use crate::pack::{Pack, PackBuilder, PackId, PackVerifier};
use crate::store::direct::OpenDirectUploads;
use crate::store::durable::remove;
use crate::store::fence::WriteClaim;
use crate::store::index::ChunkFile;
use crate::store::journal::{GroupCommit, Journal, read_journal};
use crate::store::partial_uploads::{partial_upload_path, remove_abandoned_uploads};
use crate::store::upload::PartialPack;
use crate::store::{PackUpload, StoreError, StoreOptions};

/// The size at which a journal is converted to a pack.
const JOURNAL_BYTES: u64 = 16 << 20;
/// How often abandoned partial uploads are cleaned up. The check runs only when an upload starts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// A project's write state under one claim, which is a leader's right to write during its term.
/// Requests that started under an older claim finish with that claim's writer.
#[derive(Debug)]
pub(in crate::store) struct ProjectWriter {
    pub(in crate::store) write_claim: Arc<WriteClaim>,
    /// Directory for journals and temporary files.
    pub(in crate::store) work_dir: PathBuf,
    /// Directory for partial uploads.
    pub(in crate::store) uploads_dir: PathBuf,
    options: StoreOptions,
    active_uploads: Mutex<ActiveUploads>,
    group_commit: GroupCommit,
    journal: Mutex<JournalSlot>,
    pub(in crate::store) direct_uploads: Mutex<OpenDirectUploads>,
}

#[derive(Debug)]
struct ActiveUploads {
    packs: HashMap<PackId, ActiveUpload>,
    swept_at: Instant,
}

/// A pack being uploaded, and the number of clients sending it.
#[derive(Debug)]
struct ActiveUpload {
    partial_pack: Arc<Mutex<PartialPack>>,
    senders: usize,
}

#[derive(Debug)]
struct JournalSlot {
    current: Option<Journal>,
    next_number: u64,
    /// Journals that are no longer appended to but could not be converted to packs yet.
    unconverted: Vec<u64>,
}

impl ProjectWriter {
    /// Creates a writer whose first journal has the number `first_journal`.
    pub(super) fn new(
        claim: Arc<WriteClaim>,
        work_dir: PathBuf,
        uploads_dir: PathBuf,
        options: StoreOptions,
        first_journal: u64,
    ) -> Self {
        Self {
            write_claim: claim,
            work_dir,
            uploads_dir,
            options,
            active_uploads: Mutex::new(ActiveUploads {
                packs: HashMap::new(),
                swept_at: Instant::now(),
            }),
            group_commit: GroupCommit::default(),
            journal: Mutex::new(JournalSlot {
                current: None,
                next_number: first_journal,
                unconverted: Vec::new(),
            }),
            direct_uploads: Mutex::default(),
        }
    }

    /// Returns whether this writer can serve `claim`: it has the same claim, or one from a later
    /// term.
    ///
    /// A writer left over from a failed takeover attempt in the same term does not qualify, because
    /// its claim would not be revoked when the term ends.
    pub(in crate::store) fn can_serve_claim(&self, claim: &Arc<WriteClaim>) -> bool {
        Arc::ptr_eq(&self.write_claim, claim) || self.write_claim.term() > claim.term()
    }

    /// Removes abandoned partial uploads that are too old or exceed the limits.
    fn sweep(&self, active_uploads: &mut ActiveUploads) {
        self.sweep_down_to(active_uploads, self.options.partial_upload_bytes_max);
    }

    fn sweep_down_to(&self, active_uploads: &mut ActiveUploads, bytes_max: u64) -> u64 {
        active_uploads.swept_at = Instant::now();
        let is_active = |pack| active_uploads.packs.contains_key(&pack);
        remove_abandoned_uploads(&self.uploads_dir, bytes_max, SystemTime::now(), is_active)
            .inspect_err(|error| tracing::warn!(%error, "failed to scan partial uploads"))
            .unwrap_or(0)
    }

    /// Removes the partial uploads that no client is sending, and returns their size.
    pub(in crate::store) fn remove_idle_uploads(&self) -> u64 {
        let mut active_uploads = self.active_uploads.lock().unwrap_or_else(PoisonError::into_inner);
        self.sweep_down_to(&mut active_uploads, 0)
    }

    pub(super) fn sweep_partial_uploads(&self) {
        self.sweep(&mut self.active_uploads.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Unregisters a client from an upload. The last client drops the in-memory state; the file is
    /// retained for resumption, within limits.
    pub(in crate::store) fn leave_upload(&self, pack: PackId) {
        let mut active_uploads = self.active_uploads.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = active_uploads.packs.get_mut(&pack) else { return };
        entry.senders -= 1;
        if entry.senders == 0 {
            active_uploads.packs.remove(&pack);
            if partial_upload_path(&self.uploads_dir, pack).exists() {
                self.sweep(&mut active_uploads);
            }
        }
    }

    /// Returns the file for a pack's partial upload, creating it if necessary. Also cleans up
    /// abandoned uploads.
    pub(in crate::store) fn partial_upload_file(
        &self,
        pack: PackId,
    ) -> Result<PathBuf, StoreError> {
        let path = partial_upload_path(&self.uploads_dir, pack);
        self.sweep_partial_uploads();
        let created = File::options().create(true).append(true).open(&path);
        self.write_claim
            .unless_fenced(created.map(drop).map_err(StoreError::io("create", &path)))?;
        Ok(path)
    }
}

impl ProjectStore {
    /// Starts a pack upload, or joins one in progress.
    pub(in crate::store) fn upload(
        self: &Arc<Self>,
        writer: &Arc<ProjectWriter>,
        pack: PackId,
        verifier: PackVerifier,
    ) -> Result<PackUpload, StoreError> {
        let mut active_uploads =
            writer.active_uploads.lock().unwrap_or_else(PoisonError::into_inner);
        if active_uploads.swept_at.elapsed() > SWEEP_INTERVAL {
            writer.sweep(&mut active_uploads);
        }

        let active_count = active_uploads.packs.len();
        if !active_uploads.packs.contains_key(&pack) && active_count >= self.options.uploads_max {
            return Err(StoreError::TooManyUploads(active_count));
        }

        let entry = active_uploads.packs.entry(pack).or_insert_with(|| {
            let partial_pack = Arc::new(Mutex::new(PartialPack::new(
                partial_upload_path(&writer.uploads_dir, pack),
                verifier,
            )));
            ActiveUpload { partial_pack, senders: 0 }
        });
        entry.senders += 1;
        let partial_pack = entry.partial_pack.clone();
        drop(active_uploads);
        Ok(PackUpload::new(self.clone(), writer.clone(), pack, partial_pack))
    }

    /// Stores small chunks durably, in a group commit with other callers.
    pub(in crate::store) fn put(
        &self,
        writer: &ProjectWriter,
        chunks: Vec<Chunk>,
    ) -> Result<(), Arc<StoreError>> {
        for chunk in &chunks {
            if chunk.data.is_empty() || chunk.data.len() > CHUNK_BYTES_MAX {
                return Err(Arc::new(StoreError::ChunkSize(chunk.data.len())));
            }
        }

        // A second copy does no harm, so small writes continue while the index is being rebuilt.
        let ids: Vec<_> = chunks.iter().map(|chunk| chunk.id).collect();
        let missing: HashSet<_> = self.missing(&ids).unwrap_or(ids).into_iter().collect();
        let new_chunks: Vec<Chunk> =
            chunks.into_iter().filter(|chunk| missing.contains(&chunk.id)).collect();
        if new_chunks.is_empty() {
            return writer.write_claim.check_not_fenced().map_err(Arc::new);
        }

        writer.group_commit.commit(new_chunks, |batch| {
            if self.files.is_bucket() {
                self.write_batch_as_packs(writer, batch)
            } else {
                self.write_batch_to_journal(writer, batch)
            }
        })
    }

    /// Replaces the journal in a bucket, whose objects cannot be appended to. Garbage collection
    /// merges the resulting small packs.
    fn write_batch_as_packs(
        &self,
        writer: &ProjectWriter,
        batch: &[Chunk],
    ) -> Result<(), StoreError> {
        build_packs(batch, |pack| {
            self.index_written_pack(self.write_pack(writer, pack)?, &pack.entries);
            Ok(())
        })
    }

    fn write_batch_to_journal(
        &self,
        writer: &ProjectWriter,
        batch: &[Chunk],
    ) -> Result<(), StoreError> {
        let mut slot = writer.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = batch.iter().map(|chunk| chunk.data.len() as u64).sum();
        let has_space = self.files.check_space_for_put(bytes);
        has_space.map_err(|error| writer.write_claim.prefer_fenced_error(error))?;

        // After an error or a panic, the journal stays in `unconverted`: its synced part remains
        // readable, but nothing more is appended.
        let (journal, entries) = writer.write_claim.unless_fenced((|| {
            let mut journal = match slot.current.take() {
                Some(journal) => journal,
                None => {
                    slot.next_number += 1;
                    Journal::create(&writer.work_dir, slot.next_number - 1)?
                }
            };
            slot.unconverted.push(journal.number);
            let entries = journal.append(batch)?;
            Ok((journal, entries))
        })())?;

        let file = ChunkFile::Journal { term: writer.write_claim.term(), number: journal.number };
        self.index.add_journal_chunks(file, &entries);
        if journal.len < JOURNAL_BYTES && !self.index.has_too_many_journal_chunks() {
            slot.unconverted.pop();
            slot.current = Some(journal);
            return Ok(());
        }

        // The chunks are already durable, so the put succeeds even if packing fails.
        match self.convert_journal(writer, journal.number) {
            Ok(()) => _ = slot.unconverted.pop(),
            Err(error) => {
                tracing::warn!(%error, "failed to convert full journal to packs; keeping it")
            }
        }
        Ok(())
    }

    /// Converts the writer's journals to packs.
    pub(in crate::store) fn flush_journals(
        &self,
        writer: &ProjectWriter,
    ) -> Result<(), StoreError> {
        let mut slot = writer.journal.lock().unwrap_or_else(PoisonError::into_inner);
        slot.unconverted.retain(|number| self.convert_journal(writer, *number).is_err());

        let Some(journal) = slot.current.take() else { return Ok(()) };
        let converted = self.convert_journal(writer, journal.number);
        // Keep the journal, so that the conversion is retried along with later puts.
        if converted.is_err() && journal.path.exists() {
            slot.current = Some(journal);
        }
        writer.write_claim.unless_fenced(converted)
    }

    /// Converts a journal to packs and removes it. The readable part of a torn or corrupt journal
    /// is converted too, but the file stays for the next writer to quarantine.
    fn convert_journal(&self, writer: &ProjectWriter, number: u64) -> Result<(), StoreError> {
        let file = ChunkFile::Journal { term: writer.write_claim.term(), number };
        let path = self.store_dir.join(self.file_name(file));
        let recovered = read_journal(&path)?;
        self.write_packs(&writer.write_claim, &writer.work_dir, &recovered.chunks)?;
        if recovered.is_torn_or_corrupt() {
            tracing::error!(path = %path.display(), "journal is torn or corrupt; leaving it in place");
            return Ok(());
        }

        self.drop_cached_file(file);
        remove(&path).map_err(StoreError::io("remove", &path))
    }

    /// Durably writes `chunks` as packs and indexes them.
    pub(super) fn write_packs(
        &self,
        claim: &WriteClaim,
        work_dir: &Path,
        chunks: &[Chunk],
    ) -> Result<(), StoreError> {
        build_packs(chunks, |pack| {
            self.index_written_pack(self.put_pack(claim, work_dir, pack)?, &pack.entries);
            Ok(())
        })
    }
}

/// Packs `chunks` in order, and passes each pack to `store`.
pub(in crate::store) fn build_packs(
    chunks: &[Chunk],
    mut store: impl FnMut(&Pack) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut builder = PackBuilder::new().map_err(StoreError::io("build", "a pack"))?;
    let mut rest = chunks.iter().peekable();
    while rest.peek().is_some() {
        while rest.next_if(|chunk| builder.push(chunk)).is_some() {}
        store(&builder.finish())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use runyard_types::ProjectName;

    use super::*;
    use crate::store::BlobStore;
    use crate::testing::noise;

    #[test]
    fn panic_in_an_append_loses_only_its_own_put_and_leaves_no_journal_behind() {
        let dir = tempfile::tempdir().expect("a folder");
        let (store, name) =
            (BlobStore::open(dir.path()).expect("a store"), ProjectName::default_project());
        let [earlier, lost, later] = [1, 2, 3].map(|seed| Chunk::new(noise(seed, 100).into()));
        let put = |chunk: &Chunk| store.put_chunks(&name, vec![chunk.clone()]);
        put(&earlier).expect("written");

        let (_, writer) = store.project_and_writer(&name).expect("a writer");
        let path = {
            let mut slot = writer.journal.lock().unwrap();
            let journal = slot.current.as_mut().expect("a journal");
            // The next record's offset overflows.
            journal.len = u32::MAX.into();
            journal.path.clone()
        };
        put(&lost).expect_err("the append panics");
        put(&later).expect("written");

        store.flush_journal(&name).expect("flushed");
        assert!(!path.exists());
        let is_stored = |chunk: Chunk| store.read_chunk(&name, &chunk.id).is_ok();
        assert_eq!([earlier, lost, later].map(is_stored), [true, false, true]);
    }
}
