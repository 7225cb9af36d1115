//! A project's write path: small puts through the journal or as small packs, and pack uploads.

use std::collections::HashMap;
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
use crate::store::journal::{GroupCommit, Journal, recover};
use crate::store::partial_uploads::{partial_upload_path, sweep};
use crate::store::upload::PartialPack;
use crate::store::{PackUpload, StoreError, StoreOptions};

/// The size at which a journal is converted to a pack.
const JOURNAL_BYTES: u64 = 16 << 20;
/// How often abandoned partial uploads are cleaned up. The check runs only when an upload starts.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// A project's write state under one claim. Requests that started under an older claim finish with
/// that claim's writer.
#[derive(Debug)]
pub(in crate::store) struct ProjectWriter {
    pub(in crate::store) claim: Arc<WriteClaim>,
    /// Directory for journals and temporary files.
    pub(in crate::store) making: PathBuf,
    /// Directory for partial uploads.
    pub(in crate::store) uploads: PathBuf,
    options: StoreOptions,
    arriving: Mutex<ActiveUploads>,
    group: GroupCommit,
    journal: Mutex<JournalSlot>,
    pub(in crate::store) direct_uploads: Mutex<OpenDirectUploads>,
}

#[derive(Debug)]
struct ActiveUploads {
    packs: HashMap<PackId, ActiveUpload>,
    swept: Instant,
}

/// A pack being uploaded, and the number of clients sending it.
#[derive(Debug)]
struct ActiveUpload {
    part: Arc<Mutex<PartialPack>>,
    senders: usize,
}

#[derive(Debug)]
struct JournalSlot {
    current: Option<Journal>,
    next: u64,
    /// Journals that are no longer appended to but could not be converted to packs yet.
    unconverted: Vec<u64>,
}

impl ProjectWriter {
    /// Creates a writer whose first journal has the number `journal`.
    pub(super) fn new(
        claim: Arc<WriteClaim>,
        making: PathBuf,
        uploads: PathBuf,
        options: StoreOptions,
        journal: u64,
    ) -> Self {
        Self {
            claim,
            making,
            uploads,
            options,
            arriving: Mutex::new(ActiveUploads { packs: HashMap::new(), swept: Instant::now() }),
            group: GroupCommit::default(),
            journal: Mutex::new(JournalSlot {
                current: None,
                next: journal,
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
        Arc::ptr_eq(&self.claim, claim) || self.claim.term() > claim.term()
    }

    /// Removes abandoned partial uploads that are too old or exceed the limits.
    fn sweep(&self, arriving: &mut ActiveUploads) {
        arriving.swept = Instant::now();
        let busy = |pack| arriving.packs.contains_key(&pack);
        if let Err(error) =
            sweep(&self.uploads, self.options.part_bytes_max, SystemTime::now(), busy)
        {
            tracing::warn!(%error, "failed to scan partial uploads");
        }
    }

    pub(super) fn sweep_partial_uploads(&self) {
        self.sweep(&mut self.arriving.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Unregisters a client from an upload. The last client drops the in-memory state; the file is
    /// retained for resumption, within limits.
    pub(in crate::store) fn leave(&self, pack: PackId) {
        let mut arriving = self.arriving.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = arriving.packs.get_mut(&pack) else { return };
        entry.senders -= 1;
        if entry.senders == 0 {
            arriving.packs.remove(&pack);
            if partial_upload_path(&self.uploads, pack).exists() {
                self.sweep(&mut arriving);
            }
        }
    }

    /// Returns the file for a pack's partial upload, creating it if necessary. Also cleans up
    /// abandoned uploads.
    pub(in crate::store) fn part_file(&self, pack: PackId) -> Result<PathBuf, StoreError> {
        let path = partial_upload_path(&self.uploads, pack);
        self.sweep_partial_uploads();
        let made = File::options().create(true).append(true).open(&path);
        self.claim.judge(made.map(drop).map_err(StoreError::io("create", &path)))?;
        Ok(path)
    }
}

impl ProjectStore {
    /// Starts a pack upload, or joins one in progress.
    pub(in crate::store) fn upload(
        self: &Arc<Self>,
        writer: &Arc<ProjectWriter>,
        pack: PackId,
        check: PackVerifier,
    ) -> Result<PackUpload, StoreError> {
        let mut arriving = writer.arriving.lock().unwrap_or_else(PoisonError::into_inner);
        if arriving.swept.elapsed() > SWEEP_INTERVAL {
            writer.sweep(&mut arriving);
        }
        let others = arriving.packs.len();
        if !arriving.packs.contains_key(&pack) && others >= self.options.uploads_max {
            return Err(StoreError::Busy(others));
        }
        let entry = arriving.packs.entry(pack).or_insert_with(|| {
            let part = Arc::new(Mutex::new(PartialPack::new(
                partial_upload_path(&writer.uploads, pack),
                check,
            )));
            ActiveUpload { part, senders: 0 }
        });
        entry.senders += 1;
        let part = entry.part.clone();
        drop(arriving);
        Ok(PackUpload::new(self.clone(), writer.clone(), pack, part))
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
        let fresh: Vec<Chunk> =
            chunks.into_iter().filter(|chunk| !self.contains(&chunk.id)).collect();
        if fresh.is_empty() {
            return writer.claim.confirm().map_err(Arc::new);
        }
        writer.group.commit(fresh, |group| match self.files.is_bucket() {
            true => self.write_group_as_packs(writer, group),
            false => self.write_group(writer, group),
        })
    }

    /// Objects cannot be appended to. Collection merges the resulting small packs.
    fn write_group_as_packs(
        &self,
        writer: &ProjectWriter,
        group: &[Chunk],
    ) -> Result<(), StoreError> {
        build_packs(group, |pack| {
            self.index_written_pack(self.write_pack(writer, pack)?, &pack.entries);
            Ok(())
        })
    }

    fn write_group(&self, writer: &ProjectWriter, group: &[Chunk]) -> Result<(), StoreError> {
        let mut slot = writer.journal.lock().unwrap_or_else(PoisonError::into_inner);
        // On error the journal is not put back: its synced part remains readable, but nothing more
        // is appended.
        let (journal, entries) = writer.claim.judge((|| {
            let mut journal = match slot.current.take() {
                Some(journal) => journal,
                None => {
                    slot.next += 1;
                    Journal::create(&writer.making, slot.next - 1)?
                }
            };
            let number = journal.number;
            let entries = journal.append(group).inspect_err(|_| slot.unconverted.push(number))?;
            Ok((journal, entries))
        })())?;
        let home = ChunkFile::Journal { term: writer.claim.term(), number: journal.number };
        self.add(home, &entries);
        if journal.len < JOURNAL_BYTES {
            slot.current = Some(journal);
            return Ok(());
        }
        // The chunks are already durable, so the put succeeds even if packing fails.
        if let Err(error) = self.close_journal(writer, journal.number) {
            tracing::warn!(%error, "failed to convert full journal to packs; keeping it");
            slot.unconverted.push(journal.number);
        }
        Ok(())
    }

    /// Converts the writer's journals to packs.
    pub(in crate::store) fn settle(&self, writer: &ProjectWriter) -> Result<(), StoreError> {
        let mut slot = writer.journal.lock().unwrap_or_else(PoisonError::into_inner);
        slot.unconverted.retain(|number| self.close_journal(writer, *number).is_err());
        let Some(journal) = slot.current.take() else { return Ok(()) };
        let closed = self.close_journal(writer, journal.number);
        // Keep the journal, so that the conversion is retried along with later puts.
        if closed.is_err() && journal.path.exists() {
            slot.current = Some(journal);
        }
        writer.claim.judge(closed)
    }

    /// Converts a journal to packs and removes it. The readable part of a torn or corrupt journal
    /// is converted too, but the file stays for the next writer to quarantine.
    fn close_journal(&self, writer: &ProjectWriter, number: u64) -> Result<(), StoreError> {
        let home = ChunkFile::Journal { term: writer.claim.term(), number };
        let path = self.store.join(self.file_name(home));
        let recovered = recover(&path)?;
        self.write_packs(&writer.claim, &writer.making, &recovered.chunks)?;
        if recovered.is_torn_or_corrupt() {
            tracing::error!(path = %path.display(), "journal is torn or corrupt; leaving it in place");
            return Ok(());
        }
        self.close(home);
        remove(&path).map_err(StoreError::io("remove", &path))
    }

    /// Durably writes `chunks` as packs and indexes them.
    pub(super) fn write_packs(
        &self,
        claim: &WriteClaim,
        making: &Path,
        chunks: &[Chunk],
    ) -> Result<(), StoreError> {
        build_packs(chunks, |pack| {
            self.index_written_pack(self.put_pack(claim, making, pack)?, &pack.entries);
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
