//! Opening and recovering a project: indexes all packs and converts leftover journals to packs.
//!
//! A [`WriteClaim`] is the right to write to the store. It is *shared* if other coordinators may
//! use the same store; otherwise the coordinator is *standalone*.
//!
//! A *journal* holds chunks that are not yet in a pack. A *term* is the writer's Raft term, or 0 if
//! it is standalone.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::SystemTime;

use super::scanning::ScanRole;
use super::{ProjectStore, ProjectWriter};
use crate::store::StoreError;
use crate::store::durable::{
    DirListing, TEMP_PREFIX, create_dir_durably, list_matching, remove, rename, sync_dir,
};
use crate::store::fence::{self, FenceOwner, WriteClaim};
use crate::store::index::ChunkFile;
use crate::store::journal::{
    JOURNAL_SUFFIX, RecoveredJournal, is_file_deleted, read_journal, reject_newer_journal_format,
};
use crate::store::partial_uploads::remove_abandoned_uploads;

/// A journal left by an earlier writer.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeftoverJournal {
    number: u64,
    path: PathBuf,
    /// The path to which the journal is moved if it is corrupt.
    quarantine_path: PathBuf,
}

impl ProjectStore {
    /// Reads the indexes of packs added since the last scan, using `threads` threads.
    pub(in crate::store) fn scan_as_reader(&self, threads: usize) -> Result<(), StoreError> {
        self.scan(ScanRole::Reader, threads)?;
        self.fetch_stage_cache_if_due()
    }

    /// Indexes the project's current contents, including the journals of `writer`, without
    /// modifying any files.
    pub(in crate::store) fn index_read_only(
        &self,
        writer: Option<FenceOwner>,
        threads: usize,
    ) -> Result<(), StoreError> {
        if self.files.is_bucket() {
            return self.scan_as_reader(threads);
        }

        let writer_dir =
            writer.map(|writer| fence::writers_dir(&self.store_dir).join(writer.to_string()));
        // Scan journals before packs, because data only moves from journals to packs.
        for journal in self.leftover_journals(&self.list_unfinished()?, writer_dir.as_slice())? {
            let is_standalone = journal.path.parent() == Some(&self.packs_path);
            let term = if is_standalone { 0 } else { writer.map_or(0, |writer| writer.term) };
            match read_journal(&journal.path) {
                Err(StoreError::Io { source, .. }) if is_file_deleted(&source) => {}
                recovered => {
                    let file = ChunkFile::Journal { term, number: journal.number };
                    self.index.add_journal_chunks(file, &recovered?.entries);
                }
            }
        }

        self.scan_as_reader(threads)
    }

    /// Starts writing under `claim`: recovers all acknowledged writes and cleans up after the
    /// earlier writers in `earlier_dirs`.
    ///
    /// Fails before moving anything if a file is temporarily unreadable or has a newer format.
    pub(in crate::store) fn begin_writing(
        &self,
        claim: &Arc<WriteClaim>,
        earlier_dirs: &[PathBuf],
        threads: usize,
    ) -> Result<Arc<ProjectWriter>, StoreError> {
        // Concurrent callers wait here and then reuse the writer that this call creates.
        let _creation_lock =
            self.writer_creation_lock.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(writer) = self.writer().filter(|writer| writer.can_serve_claim(claim)) {
            return Ok(writer);
        }

        let work_dir = self.store_dir.join(self.work_dir_name(claim.term()));
        let uploads_dir =
            if claim.is_shared() { work_dir.clone() } else { self.uploads_dir.clone() };
        for dir in [&self.packs_path, &work_dir, &uploads_dir] {
            create_dir_durably(dir)?;
        }

        // Scan journals before packs, because data only moves from journals to packs.
        let packs_listing = self.list_unfinished()?;
        let journals = self.leftover_journals(&packs_listing, earlier_dirs)?;
        for journal in &journals {
            reject_newer_journal_format(&journal.path)?;
        }

        let role = if claim.is_shared() { ScanRole::Leader } else { ScanRole::Standalone };
        self.index.begin_term();
        self.scan(role, threads)?;

        let mut has_vanished_journal = false;
        for journal in &journals {
            has_vanished_journal |= !self.recover_journal(claim, journal, &work_dir)?;
        }
        if has_vanished_journal {
            // The journal's writer, or another coordinator taking over, has just converted it to
            // packs.
            self.scan(role, threads)?;
        }

        if self.has_unsynced_packs.load(Ordering::Acquire) {
            sync_dir(&self.packs_path)?;
            self.has_unsynced_packs.store(false, Ordering::Release);
        }
        self.index.drop_journal_only_chunks();
        self.index.count_duplicates();
        self.sweep_unfinished(&packs_listing, claim)?;

        self.fetch_stage_cache()?;
        let mut stage_cache = self.stage_cache.lock().unwrap_or_else(PoisonError::into_inner);
        stage_cache.unload_index();
        if self.stage_cache_mirror.is_some() {
            stage_cache.mirror_in_term(claim.term());
        }
        drop(stage_cache);

        let in_work_dir =
            journals.iter().filter(|journal| journal.path.parent() == Some(&work_dir));
        let next_journal = in_work_dir.map(|journal| journal.number + 1).max().unwrap_or(0);
        let writer =
            ProjectWriter::new(claim.clone(), work_dir, uploads_dir, self.options, next_journal);
        let mut current = self.writer.write().unwrap_or_else(PoisonError::into_inner);
        Ok(current.insert(Arc::new(writer)).clone())
    }

    /// Lists the journals and temporary files in the packs directory.
    fn list_unfinished(&self) -> Result<DirListing, StoreError> {
        list_matching(&self.packs_path, |name| {
            name.ends_with(JOURNAL_SUFFIX) || name.starts_with(TEMP_PREFIX)
        })
    }

    /// Returns the journals of a standalone coordinator, which are in the packs directory, and
    /// those of each earlier writer.
    fn leftover_journals(
        &self,
        packs_listing: &DirListing,
        earlier_dirs: &[PathBuf],
    ) -> Result<Vec<LeftoverJournal>, StoreError> {
        let mut journals = Vec::new();
        let mut add = |names: &DirListing, owner: &str| {
            for (name, path) in names {
                let number =
                    name.strip_suffix(JOURNAL_SUFFIX).and_then(|number| number.parse().ok());
                journals.extend(number.map(|number| LeftoverJournal {
                    number,
                    path: path.clone(),
                    quarantine_path: self.packs_path.join(format!("{owner}{number}.damaged")),
                }));
            }
        };

        add(packs_listing, "");
        for dir in earlier_dirs {
            let owner = dir.file_name().unwrap_or_default().to_string_lossy();
            add(&fence::list_writer_dir(&dir.join(self.name.as_str()))?, &format!("{owner}-"));
        }
        journals.sort();
        Ok(journals)
    }

    /// Converts an earlier writer's journal to packs. Returns `false` if the journal no longer
    /// exists.
    fn recover_journal(
        &self,
        claim: &WriteClaim,
        journal: &LeftoverJournal,
        work_dir: &Path,
    ) -> Result<bool, StoreError> {
        let path = &journal.path;
        let recovered = match read_journal(path) {
            Err(StoreError::Io { source, .. }) if is_file_deleted(&source) => return Ok(false),
            recovered => recovered?,
        };
        self.write_packs(claim, work_dir, &recovered.chunks)?;

        let cleanup = if recovered.is_torn_or_corrupt() {
            let RecoveredJournal { torn_bytes, damaged_bytes, .. } = recovered;
            let shown = path.display();
            if damaged_bytes > 0 {
                tracing::error!(
                    path = %shown, damaged_bytes, torn_bytes,
                    "quarantining corrupt journal; readable data was recovered, but any lost data must be \
                     published again"
                );
            } else {
                tracing::warn!(path = %shown, torn_bytes, "quarantining journal with a torn tail");
            }
            rename(path, &journal.quarantine_path)
        } else {
            remove(path)
        };

        match cleanup {
            // Two coordinators may be taking over at the same time.
            Err(error) if is_file_deleted(&error) => Ok(true),
            cleanup => cleanup.map(|()| true).map_err(StoreError::io("clean up", path)),
        }
    }

    /// Removes a standalone coordinator's unfinished files. Its partial uploads are kept for
    /// resumption only while the store remains standalone.
    fn sweep_unfinished(
        &self,
        packs_listing: &DirListing,
        claim: &WriteClaim,
    ) -> Result<(), StoreError> {
        for (_, path) in packs_listing.iter().filter(|(name, _)| name.starts_with(TEMP_PREFIX)) {
            // A file that cannot be removed is retried next time.
            let _ = remove(path);
        }

        let bytes_max = if claim.is_shared() { 0 } else { self.options.partial_upload_bytes_max };
        if self.uploads_dir.exists() {
            let is_active = |_| false;
            remove_abandoned_uploads(&self.uploads_dir, bytes_max, SystemTime::now(), is_active)?;
        }
        Ok(())
    }
}
