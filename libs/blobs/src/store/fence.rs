//! Fencing: decides which coordinator may write to a shared store.
//!
//! A standalone coordinator holds an exclusive lock on the store. A cluster cannot use one, because
//! a holder that stalls (stopped by a signal, or partitioned from the file server) would block all
//! its successors. Instead, each leader creates a directory `writers/TERM-PEER` for its work in
//! progress, and only the highest term may write.
//!
//! Invariant: every write acknowledged by any writer is found by every later writer. This holds
//! because:
//!
//! * A new writer durably creates its directory before it reads what others left.
//! * A writer acknowledges a write only after the data is durable and it has then listed the
//!   directories again and found none higher than its own. Every acknowledged write was therefore
//!   durable before the fence was raised, and the new writer reads after that.
//! * Data moves in only one direction: a journal is removed only once packs durably hold its
//!   contents, and a pack only once other packs hold its live chunks. The new writer scans journals
//!   first, then packs, and scans packs again if a journal or pack vanished before it could be
//!   read. It therefore finds the data at any point of the move.
//! * A writer's directory is removed only by a higher term, or by a standalone coordinator that
//!   holds the lock. The highest directory remains, so the fence is never lowered, even if a
//!   process that was stopped during a takeover resumes years later. Only an operator can
//!   [reset](reset_fence) it, while no coordinator uses the store.
//!
//! A stale writer that does not know it was fenced does no harm: chunks and packs are
//! content-addressed, stage cache entries are only a cache, everything else it writes is in its own
//! directory, and none of its writes are acknowledged.
//!
//! On NFS this relies on close-to-open consistency, so that opening a directory shows its current
//! contents. The `nocto` mount option breaks this guarantee.
//!
//! In a bucket, `writers/TERM-PEER` is an empty object, and the directory of that name is in the
//! local scratch directory. The argument is the same, and needs no conditional write. If a bucket is
//! copied to a directory, those objects become files, which count as directories without contents.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use runyard_types::ProjectName;

use super::durable::{
    DirListing, create_dir_durably, create_dir_unsynced, list, remove, remove_all, rename, sync_dir,
};
use super::pack_name::random_number;
use super::{PackName, StoreError, StoreFiles, copied_directory};
use crate::pack::PackId;

/// The directory that names all current and former writers.
pub(super) const WRITERS_DIR: &str = "writers";
/// How many markers stay in a bucket. A listing there is not a snapshot: if each writer deleted its
/// predecessor's marker, a listing that overlaps two takeovers could miss both new ones.
const MARKERS_KEPT: usize = 8;

/// The fencing token of a current or former leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FenceOwner {
    /// The Raft term, starting at 1. Each term has at most one leader.
    pub(super) term: u64,
    pub(super) peer: u64,
}

impl FenceOwner {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (term, peer) = name.split_once('-')?;
        let owner = Self { term: term.parse().ok()?, peer: u64::from_str_radix(peer, 16).ok()? };
        (owner.to_string() == name).then_some(owner)
    }
}

impl fmt::Display for FenceOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.term, self.peer)
    }
}

/// Returns the directory that contains the directories of all current and former writers.
pub(super) fn writers_dir(store: &Path) -> PathBuf {
    store.join(WRITERS_DIR)
}

/// Lists a writer's directory or one of its subdirectories.
pub(super) fn list_writer_dir(dir: &Path) -> Result<DirListing, StoreError> {
    match list(dir) {
        Err(StoreError::Io { source, .. }) if source.kind() == ErrorKind::NotADirectory => {
            Ok(Vec::new())
        }
        listing => listing,
    }
}

fn owners(files: &StoreFiles) -> Result<Vec<FenceOwner>, StoreError> {
    let names = files.backend.names(WRITERS_DIR)?;
    Ok(names.iter().filter_map(|name| FenceOwner::parse(name)).collect())
}

/// Returns the current writer of a shared store: the one with the highest term.
pub(super) fn highest_owner(files: &StoreFiles) -> Result<Option<FenceOwner>, StoreError> {
    let highest = owners(files)?.into_iter().max();
    files.seen_term.fetch_max(highest.map_or(0, |owner| owner.term), Ordering::AcqRel);
    Ok(highest)
}

/// Lowers the fence to term 0, so that a leader of any term can take the store over. No coordinator
/// may be using the store. The writers' journals are kept for the next writer.
///
/// # Errors
/// Fails if the store cannot be changed. The call may be repeated.
pub fn reset_fence(files: &StoreFiles) -> Result<(), StoreError> {
    files.check_writable()?;
    copied_directory::convert(files)?;
    let mut owners = owners(files)?;
    owners.retain(|owner| owner.term > 0);
    // The highest goes last, so that an interrupted reset lets no leader in.
    owners.sort_unstable();

    let Some(dir) = files.location().folder().map(writers_dir) else {
        let delete = |owner: &FenceOwner| files.backend.delete(&format!("{WRITERS_DIR}/{owner}"));
        return owners.iter().try_for_each(delete);
    };
    for owner in owners {
        // A peer may have the directories of several terms, which need different names.
        let lowered = FenceOwner { term: 0, peer: random_number() };
        let old_path = dir.join(owner.to_string());
        rename(&old_path, &dir.join(lowered.to_string()))
            .map_err(StoreError::io("rename", old_path))?;
        sync_dir(&dir)?;
    }
    Ok(())
}

/// Returns the term of the last cluster leader that wrote to the store in `dir`, or 0 if there was
/// none.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn last_writer_term(dir: &Path) -> Result<u64, StoreError> {
    StoreFiles::folder(dir).last_writer_term()
}

/// Returns the error for a write that this process has no claim to make.
pub(super) fn fenced_write_error(files: &StoreFiles) -> StoreError {
    match files.check_writable().and_then(|()| files.last_writer_term()) {
        Ok(term) => StoreError::Fenced { dir: files.location().display_path(""), term },
        Err(error) => error,
    }
}

/// The right to write to a store. A write started under a claim is acknowledged under that same
/// claim or not at all.
#[derive(Debug)]
pub(super) struct WriteClaim {
    files: StoreFiles,
    /// The store's directory, or the scratch directory of a bucket.
    store_dir: PathBuf,
    /// `None` for a standalone coordinator, which holds the store's exclusive lock.
    owner: Option<FenceOwner>,
    has_resigned: AtomicBool,
    has_unique_names: AtomicBool,
    /// Uploads hold it for reading from choosing a pack's name until they have indexed the pack.
    naming_lock: RwLock<()>,
}

impl WriteClaim {
    /// Creates the claim of a standalone coordinator.
    pub(super) fn standalone(files: &StoreFiles, store_dir: &Path) -> Self {
        Self {
            files: files.clone(),
            store_dir: store_dir.to_owned(),
            owner: None,
            has_resigned: AtomicBool::new(false),
            has_unique_names: AtomicBool::new(false),
            naming_lock: RwLock::default(),
        }
    }

    /// Raises the fence to `owner`. Fails if it is already higher.
    pub(super) fn raise_fence(
        files: &StoreFiles,
        store_dir: &Path,
        owner: FenceOwner,
    ) -> Result<Self, StoreError> {
        let claim = Self { owner: Some(owner), ..Self::standalone(files, store_dir) };
        files.backend.create_marker(&format!("{WRITERS_DIR}/{owner}"))?;
        create_dir_durably(&writers_dir(store_dir).join(owner.to_string()))?;
        claim.check_not_fenced()?;
        Ok(claim)
    }

    /// Returns the claim's term, or 0 for a standalone coordinator.
    pub(super) fn term(&self) -> u64 {
        self.owner.map_or(0, |owner| owner.term)
    }

    /// Returns whether other coordinators may share the store.
    pub(super) fn is_shared(&self) -> bool {
        self.owner.is_some()
    }

    /// Makes [`Self::name_pack`] return names that are never reused, and waits for the uploads
    /// that have chosen a plain name. One of them could otherwise bring back a name that garbage
    /// collection is deleting.
    pub(super) fn use_unique_names(&self) {
        if !self.has_unique_names.swap(true, Ordering::AcqRel) {
            drop(self.naming_lock.write());
        }
    }

    /// Delays [`Self::use_unique_names`] until the result is dropped.
    pub(super) fn lock_pack_naming(&self) -> RwLockReadGuard<'_, ()> {
        self.naming_lock.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the name under which to store the pack `id`.
    pub(super) fn name_pack(&self, id: PackId) -> PackName {
        if self.has_unique_names.load(Ordering::Acquire) {
            PackName::unique(id)
        } else {
            PackName::plain(id)
        }
    }

    /// Checks that this writer has not been fenced. Call after the data is durable and before
    /// acknowledging it.
    pub(super) fn check_not_fenced(&self) -> Result<(), StoreError> {
        self.files.check_writable()?;
        let Some(owner) = self.owner else { return Ok(()) };
        let highest = highest_owner(&self.files)?;
        if self.has_resigned.load(Ordering::Acquire) || highest != Some(owner) {
            let term = highest.map_or(0, |highest| highest.term);
            return Err(StoreError::Fenced { dir: self.files.location().display_path(""), term });
        }
        Ok(())
    }

    /// Returns the outcome of an attempted write, or `Fenced` if this writer has been fenced.
    pub(super) fn unless_fenced<T>(&self, result: Result<T, StoreError>) -> Result<T, StoreError> {
        match result {
            Ok(value) => self.check_not_fenced().map(|()| value),
            Err(error) => Err(self.prefer_fenced_error(error)),
        }
    }

    /// Replaces a write error with `Fenced` if this writer has been fenced, which takes precedence
    /// over the symptom.
    pub(super) fn prefer_fenced_error(&self, error: StoreError) -> StoreError {
        // Being fenced makes no request to a bucket fail, and asking would double the wait.
        if matches!(error, StoreError::Bucket(_) | StoreError::Overloaded) {
            return error;
        }

        match self.check_not_fenced() {
            Err(fenced @ StoreError::Fenced { .. }) => fenced,
            _ => error,
        }
    }

    /// Gives up the claim. No further writes are acknowledged under it.
    pub(super) fn resign(&self) {
        self.has_resigned.store(true, Ordering::Release);
    }

    /// Returns this writer's directory, or `None` for a standalone coordinator, which writes in the
    /// project directories.
    pub(super) fn writer_dir(&self) -> Option<PathBuf> {
        self.owner.map(|owner| writers_dir(&self.store_dir).join(owner.to_string()))
    }

    /// Creates a subdirectory for each project in this writer's directory, with a single fsync.
    pub(super) fn create_project_dirs<'a>(
        &self,
        mut projects: impl Iterator<Item = &'a ProjectName>,
    ) -> Result<(), StoreError> {
        let Some(writer_dir) = self.writer_dir() else { return Ok(()) };
        projects.try_for_each(|name| create_dir_unsynced(&writer_dir.join(name.as_str())))?;
        sync_dir(&writer_dir)
    }

    /// Returns the directories of earlier writers, or of all writers for a standalone coordinator.
    ///
    /// Includes this writer's own directory, because a peer whose disk was rolled back may lead a
    /// term that was already used.
    pub(super) fn earlier_writer_dirs(&self) -> Result<Vec<PathBuf>, StoreError> {
        let dir = writers_dir(&self.store_dir);
        let owners = list(&dir)?.into_iter().filter_map(|(name, _)| FenceOwner::parse(&name));
        let earlier = owners.filter(|owner| self.owner.is_none_or(|current| *owner <= current));
        Ok(earlier.map(|owner| dir.join(owner.to_string())).collect())
    }

    /// Removes the directories of earlier writers. Their data has been recovered, so only
    /// unfinished files remain.
    pub(super) fn remove_earlier_writers(&self, earlier_dirs: &[PathBuf]) {
        let writer_dir = self.writer_dir();
        for dir in earlier_dirs.iter().filter(|dir| writer_dir.as_ref() != Some(*dir)) {
            // A stale writer may still be writing there, or hold a file open on NFS. The next
            // writer retries.
            let removed = if dir.is_file() { remove(dir) } else { remove_all(dir) };
            if let Err(error) = removed {
                tracing::warn!(%error, "failed to remove unfinished files of a previous writer");
            }
        }

        if self.files.is_bucket()
            && let Err(error) = self.sweep_markers()
        {
            tracing::warn!(%error, "failed to remove markers of previous writers");
        }
    }

    fn sweep_markers(&self) -> Result<(), StoreError> {
        let mut owners = owners(&self.files)?;
        owners.sort_unstable();
        let obsolete = &owners[..owners.len().saturating_sub(MARKERS_KEPT)];
        obsolete
            .iter()
            .try_for_each(|owner| self.files.backend.delete(&format!("{WRITERS_DIR}/{owner}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_fence_term_only_increases() {
        let dir = tempfile::tempdir().expect("a folder");
        let files = StoreFiles::folder(dir.path());
        let raise =
            |term, peer| WriteClaim::raise_fence(&files, dir.path(), FenceOwner { term, peer });
        let five = raise(5, 1).expect("the first");
        five.check_not_fenced().expect("nobody else");
        let ten = raise(10, 2).expect("higher, though it sorts lower as text");
        assert!(matches!(five.check_not_fenced(), Err(StoreError::Fenced { term: 10, .. })));
        // A writer that was stopped before it created its directory.
        assert!(matches!(raise(7, 3), Err(StoreError::Fenced { term: 10, .. })));
        ten.remove_earlier_writers(&ten.earlier_writer_dirs().expect("lists"));
        ten.check_not_fenced().expect("it stays");
        assert!(matches!(five.check_not_fenced(), Err(StoreError::Fenced { term: 10, .. })));
        assert_eq!(ten.earlier_writer_dirs().expect("lists").len(), 1, "its own");
        ten.resign();
        assert!(ten.check_not_fenced().is_err());
    }
}
