//! Writing in a project: small puts by way of journals, and packs that arrive.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use fs_err::File;

use super::ProjectStore;
use crate::chunk::{CHUNK_BYTES_MAX, Chunk};
use crate::pack::{PackBuilder, PackId, PackVerifier};
use crate::store::durable::{remove, write_atomic};
use crate::store::fence::WriteClaim;
use crate::store::index::ChunkFile;
use crate::store::journal::{GroupCommit, Journal, recover};
use crate::store::partial_uploads::{part_path, sweep};
use crate::store::upload::PartialPack;
use crate::store::{PackUpload, StoreError, StoreOptions};

/// A journal of this size becomes a pack.
const JOURNAL_BYTES: u64 = 16 << 20;
/// How often parts that nobody sends any more are looked for, if there are uploads at all.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// What is written under one claim. Calls that began under an older one end with that one's writer.
#[derive(Debug)]
pub(in crate::store) struct ProjectWriter {
    pub(in crate::store) claim: Arc<WriteClaim>,
    /// Where its journals and temporary files lie.
    pub(in crate::store) making: PathBuf,
    /// Where packs arrive.
    pub(in crate::store) uploads: PathBuf,
    options: StoreOptions,
    arriving: Mutex<ActiveUploads>,
    group: GroupCommit,
    journal: Mutex<JournalSlot>,
}

#[derive(Debug)]
struct ActiveUploads {
    packs: HashMap<PackId, ActiveUpload>,
    swept: Instant,
}

/// A pack that is arriving, and how many send it.
#[derive(Debug)]
struct ActiveUpload {
    part: Arc<Mutex<PartialPack>>,
    senders: usize,
}

#[derive(Debug)]
struct JournalSlot {
    current: Option<Journal>,
    next: u64,
}

impl ProjectWriter {
    /// A writer whose first journal has this number.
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
            journal: Mutex::new(JournalSlot { current: None, next: journal }),
        }
    }

    /// Whether what is allowed by `claim` can be written by this one: it may have been made for a later term. One that
    /// is left of an earlier try to take over in the same term has a claim that nobody ends with the term.
    pub(in crate::store) fn is_for(&self, claim: &Arc<WriteClaim>) -> bool {
        Arc::ptr_eq(&self.claim, claim) || self.claim.term() > claim.term()
    }

    /// Removes what nobody sends any more and is too old or too much.
    fn sweep(&self, arriving: &mut ActiveUploads) {
        arriving.swept = Instant::now();
        let busy = |pack| arriving.packs.contains_key(&pack);
        if let Err(error) =
            sweep(&self.uploads, self.options.part_bytes_max, SystemTime::now(), busy)
        {
            tracing::warn!(%error, "unfinished uploads could not be looked through");
        }
    }

    /// Forgets a part in memory when its last sender leaves; the file stays for the next one, within limits.
    pub(in crate::store) fn leave(&self, pack: PackId) {
        let mut arriving = self.arriving.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = arriving.packs.get_mut(&pack) else { return };
        entry.senders -= 1;
        if entry.senders == 0 {
            arriving.packs.remove(&pack);
            if part_path(&self.uploads, pack).exists() {
                self.sweep(&mut arriving);
            }
        }
    }

    /// The file that a pack's bytes are to lie in, made if it is not there. What nobody goes on with is swept.
    pub(in crate::store) fn part_file(&self, pack: PackId) -> Result<PathBuf, StoreError> {
        let path = part_path(&self.uploads, pack);
        self.sweep(&mut self.arriving.lock().unwrap_or_else(PoisonError::into_inner));
        let made = File::options().create(true).append(true).open(&path);
        self.claim.judge(made.map(drop).map_err(StoreError::io("create", &path)))?;
        Ok(path)
    }
}

impl ProjectStore {
    /// Joins the upload of a pack.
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
            let part =
                Arc::new(Mutex::new(PartialPack::new(part_path(&writer.uploads, pack), check)));
            ActiveUpload { part, senders: 0 }
        });
        entry.senders += 1;
        let part = entry.part.clone();
        drop(arriving);
        Ok(PackUpload::new(self.clone(), writer.clone(), pack, part))
    }

    /// Makes small chunks durable, together with those of other callers.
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
        writer.group.commit(fresh, |group| self.write_group(writer, group))
    }

    fn write_group(&self, writer: &ProjectWriter, group: &[Chunk]) -> Result<(), StoreError> {
        let mut slot = writer.journal.lock().unwrap_or_else(PoisonError::into_inner);
        // On an error the journal stays taken: its synced part is still read, nothing follows in it.
        let (journal, entries) = writer.claim.judge((|| {
            let mut journal = match slot.current.take() {
                Some(journal) => journal,
                None => {
                    slot.next += 1;
                    Journal::create(&writer.making, slot.next - 1)?
                }
            };
            let entries = journal.append(group)?;
            Ok((journal, entries))
        })())?;
        let home = ChunkFile::Journal { term: writer.claim.term(), number: journal.number };
        self.add(home, &entries);
        if journal.len < JOURNAL_BYTES {
            slot.current = Some(journal);
            return Ok(());
        }
        // The chunks are durable already: failing to make a pack of them is no failure of the put.
        match self.close_journal(writer, &journal) {
            Ok(()) => {}
            Err(error) => tracing::warn!(%error, "a full journal stays as it is"),
        }
        Ok(())
    }

    /// Makes packs of what small puts have left in the journal.
    pub(in crate::store) fn settle(&self, writer: &ProjectWriter) -> Result<(), StoreError> {
        let mut slot = writer.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(journal) = slot.current.take() else { return Ok(()) };
        let closed = self.close_journal(writer, &journal);
        // It is tried again with the next ones.
        if closed.is_err() && journal.path.exists() {
            slot.current = Some(journal);
        }
        writer.claim.judge(closed)
    }

    fn close_journal(&self, writer: &ProjectWriter, journal: &Journal) -> Result<(), StoreError> {
        let recovered = recover(&journal.path)?;
        if recovered.is_hurt() {
            tracing::error!(path = %journal.path.display(), "a journal is damaged; it is kept as it is");
            return Ok(());
        }
        self.write_packs(&writer.making, &recovered.chunks)?;
        remove(&journal.path).map_err(StoreError::io("remove", &journal.path))
    }

    /// Makes packs of chunks; durable, and known from then on.
    pub(super) fn write_packs(&self, making: &Path, chunks: &[Chunk]) -> Result<(), StoreError> {
        let mut builder = PackBuilder::new().map_err(StoreError::io("pack into", &self.packs))?;
        let mut rest = chunks.iter().peekable();
        while rest.peek().is_some() {
            while let Some(chunk) = rest.peek() {
                if !builder.push(chunk) {
                    break;
                }
                rest.next();
            }
            let pack = builder.finish();
            write_atomic(&self.pack_path(pack.id), making, &pack.parts, true)?;
            self.renew_pack(pack.id, &pack.entries);
        }
        Ok(())
    }
}
