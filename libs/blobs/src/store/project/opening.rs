//! Opening and recovering a project: indexes all packs and converts leftover journals to packs.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::SystemTime;

use super::scanning::ScanRole;
use super::{ProjectStore, ProjectWriter};
use crate::store::StoreError;
use crate::store::durable::{
    DirListing, TEMP_PREFIX, create_dir_durably, list, remove, rename, sync_dir,
};
use crate::store::fence::{self, FenceOwner, WriteClaim};
use crate::store::index::ChunkFile;
use crate::store::journal::{
    JOURNAL_SUFFIX, RecoveredJournal, is_gone, recover, reject_newer_journal_format,
};
use crate::store::partial_uploads::sweep;

/// A journal left by an earlier writer.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeftoverJournal {
    number: u64,
    path: PathBuf,
    /// The path to which the journal is moved if it is corrupt.
    aside: PathBuf,
}

impl ProjectStore {
    /// Reads the indexes of packs added since the last scan, using `threads` threads.
    pub(in crate::store) fn look(&self, threads: usize) -> Result<(), StoreError> {
        self.scan(ScanRole::Reader, threads)?;
        self.follow_actions()
    }

    /// Indexes the project's current contents, including the journals of `writer`, without
    /// modifying any files.
    pub(in crate::store) fn view(
        &self,
        writer: Option<FenceOwner>,
        threads: usize,
    ) -> Result<(), StoreError> {
        if self.files.is_bucket() {
            return self.look(threads);
        }
        let folder = writer.map(|writer| fence::folder(&self.store).join(writer.to_string()));
        // Scan journals before packs, because data only moves from journals to packs.
        for journal in self.leftover_journals(&list(&self.packs)?, folder.as_slice())? {
            let is_alone = journal.path.parent() == Some(&self.packs);
            let term = writer.filter(|_| !is_alone).map_or(0, |writer| writer.term);
            match recover(&journal.path) {
                Err(StoreError::Io { source, .. }) if is_gone(&source) => {}
                recovered => {
                    let home = ChunkFile::Journal { term, number: journal.number };
                    self.add(home, &recovered?.entries);
                }
            }
        }
        self.look(threads)
    }

    /// Starts writing under `claim`: recovers all acknowledged writes and cleans up after the
    /// earlier writers in `before`.
    ///
    /// Fails before moving anything if a file is temporarily unreadable or has a newer format.
    pub(in crate::store) fn begin(
        &self,
        claim: &Arc<WriteClaim>,
        before: &[PathBuf],
        threads: usize,
    ) -> Result<Arc<ProjectWriter>, StoreError> {
        // Concurrent callers wait here and then reuse the writer that this call creates.
        let _beginning = self.beginning.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(writer) = self.writer().filter(|writer| writer.can_serve_claim(claim)) {
            return Ok(writer);
        }
        let making = self.store.join(self.making_dir(claim.term()));
        let uploads = if claim.is_shared() { making.clone() } else { self.uploads.clone() };
        for dir in [&self.packs, &making, &uploads] {
            create_dir_durably(dir)?;
        }
        // Scan journals before packs, because data only moves from journals to packs.
        let among_packs = list(&self.packs)?;
        let journals = self.leftover_journals(&among_packs, before)?;
        for journal in &journals {
            reject_newer_journal_format(&journal.path)?;
        }
        let role = if claim.is_shared() { ScanRole::Leader } else { ScanRole::Standalone };
        self.index.write().unwrap_or_else(PoisonError::into_inner).begin_term();
        self.scan(role, threads)?;
        let mut is_gone = false;
        for journal in &journals {
            is_gone |= !self.take_up(claim, journal, &making)?;
        }
        if is_gone {
            // The journal's writer, or another coordinator taking over, has just converted it to
            // packs.
            self.scan(role, threads)?;
        }
        if self.is_loose.load(Ordering::Acquire) {
            sync_dir(&self.packs)?;
            self.is_loose.store(false, Ordering::Release);
        }
        self.index.write().unwrap_or_else(PoisonError::into_inner).drop_journal_only_chunks();
        self.sweep_unfinished(&among_packs, claim)?;
        self.fetch_actions()?;
        let mut actions = self.actions.lock().unwrap_or_else(PoisonError::into_inner);
        actions.forget();
        if self.action_mirror.is_some() {
            actions.mirror_in_term(claim.term());
        }
        drop(actions);
        let next = journals.iter().filter(|left| left.path.parent() == Some(&making));
        let next = next.map(|left| left.number + 1).max().unwrap_or(0);
        let writer = ProjectWriter::new(claim.clone(), making, uploads, self.options, next);
        let mut current = self.writer.write().unwrap_or_else(PoisonError::into_inner);
        Ok(current.insert(Arc::new(writer)).clone())
    }

    /// Returns the journals of a standalone coordinator, which are in the packs directory, and
    /// those of each earlier writer.
    fn leftover_journals(
        &self,
        among_packs: &DirListing,
        before: &[PathBuf],
    ) -> Result<Vec<LeftoverJournal>, StoreError> {
        let mut left = Vec::new();
        let mut add = |names: &DirListing, owner: &str| {
            for (name, path) in names {
                let number =
                    name.strip_suffix(JOURNAL_SUFFIX).and_then(|number| number.parse().ok());
                left.extend(number.map(|number| LeftoverJournal {
                    number,
                    path: path.clone(),
                    aside: self.packs.join(format!("{owner}{number}.damaged")),
                }));
            }
        };
        add(among_packs, "");
        for folder in before {
            let owner = folder.file_name().unwrap_or_default().to_string_lossy();
            add(&list(&folder.join(self.name.as_str()))?, &format!("{owner}-"));
        }
        left.sort();
        Ok(left)
    }

    /// Converts an earlier writer's journal to packs. Returns `false` if the journal no longer
    /// exists.
    fn take_up(
        &self,
        claim: &WriteClaim,
        journal: &LeftoverJournal,
        making: &Path,
    ) -> Result<bool, StoreError> {
        let path = &journal.path;
        let recovered = match recover(path) {
            Err(StoreError::Io { source, .. }) if is_gone(&source) => return Ok(false),
            recovered => recovered?,
        };
        self.write_packs(claim, making, &recovered.chunks)?;
        let cleared = if recovered.is_torn_or_corrupt() {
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
            rename(path, &journal.aside)
        } else {
            remove(path)
        };
        match cleared {
            // Two coordinators may be taking over at the same time.
            Err(error) if is_gone(&error) => Ok(true),
            cleared => cleared.map(|()| true).map_err(StoreError::io("clean up", path)),
        }
    }

    /// Removes a standalone coordinator's unfinished files. Its partial uploads are kept for
    /// resumption only while the store remains standalone.
    fn sweep_unfinished(
        &self,
        among_packs: &DirListing,
        claim: &WriteClaim,
    ) -> Result<(), StoreError> {
        for (_, path) in among_packs.iter().filter(|(name, _)| name.starts_with(TEMP_PREFIX)) {
            // A file that cannot be removed is retried next time.
            let _ = remove(path);
        }
        let bytes_max = if claim.is_shared() { 0 } else { self.options.part_bytes_max };
        if self.uploads.exists() {
            sweep(&self.uploads, bytes_max, SystemTime::now(), |_| false)?;
        }
        Ok(())
    }
}
