//! Checks the completeness of trees with so many chunks that it can take minutes.
//!
//! Such a check never runs in a control loop, and its result is remembered for the loop's next pass
//! or a client's retry. A remembered result records no new uses of the chunks. A collection that
//! begins therefore either forgets it, or spares everything that was used since its check began.

use std::collections::HashMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use runyard_types::{Digest, ProjectName};

use super::collect::{ChunkSet, INDEX_BATCH_LEN};
use super::index::UseTime;
use super::prefetch::BackgroundJob;
use super::project::ProjectStore;
use super::{BlobStore, StoreError};
use crate::tree::{TreeError, TreeLimits, is_tree_complete};

/// A tree with more chunks of file data is large. These are about 5 GB.
pub(super) const SMALL_TREE_CHUNKS_MAX: usize = if cfg!(test) { 100 } else { 50_000 };
/// Maximum number of concurrent checks, which bounds their memory and temporary files.
const RUNNING_CHECKS_MAX: usize = 4;

type TreeKey = (ProjectName, Digest);

/// The checks of large trees since their projects' last collections.
#[derive(Debug, Default)]
pub(super) struct LargeTreeChecks {
    checks: Mutex<HashMap<TreeKey, TreeCheck>>,
    finished: Condvar,
}

#[derive(Debug)]
struct TreeCheck {
    /// The check used the tree's chunks at or after this time.
    first_requested_at: UseTime,
    last_requested_at: UseTime,
    is_running: bool,
    outcome: Option<CheckOutcome>,
}

#[derive(Debug)]
enum CheckOutcome {
    /// Valid while the [`index_epoch`] is the same.
    Complete((u64, u64)),
    /// Valid while this chunk is missing.
    Missing(Digest),
    Invalid(TreeError),
    /// The store was unavailable, so the next request checks again.
    Failed,
}

/// Returns a value that changes whenever the project may have lost a chunk, other than to this
/// process's collection.
fn index_epoch(project: &ProjectStore) -> (u64, u64) {
    (project.index.takeover_count(), project.index.removal_count())
}

impl LargeTreeChecks {
    fn lock(&self) -> MutexGuard<'_, HashMap<TreeKey, TreeCheck>> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn contains(&self, project: &ProjectName, root: Digest) -> bool {
        self.lock().contains_key(&(project.clone(), root))
    }

    /// Forgets the results that were last requested before `guarded_since`, when the oldest open
    /// guard was taken. Returns the time from which uses must protect chunks for the others to hold.
    pub(super) fn begin_collection(
        &self,
        project: &ProjectName,
        guarded_since: UseTime,
    ) -> UseTime {
        let mut checks = self.lock();
        checks.retain(|(owner, _), check| {
            owner != project || check.is_running || check.last_requested_at >= guarded_since
        });
        let kept = checks.iter().filter(|((owner, _), _)| owner == project);
        kept.map(|(_, check)| check.first_requested_at).fold(guarded_since, UseTime::min)
    }
}

/// Ends a check on drop, so also if it fails or panics.
struct RunningCheck<'a> {
    store: &'a BlobStore,
    key: &'a TreeKey,
    outcome: Option<CheckOutcome>,
}

impl Drop for RunningCheck<'_> {
    fn drop(&mut self) {
        if let Some(check) = self.store.large_trees.lock().get_mut(self.key) {
            check.is_running = false;
            check.outcome = self.outcome.take();
        }
        self.store.large_trees.finished.notify_all();
        self.store.wake_pending_callers();
    }
}

impl BlobStore {
    /// Implements [`Self::has_tree`] for a large tree. Concurrent calls share one check.
    pub(super) fn has_large_tree(
        &self,
        name: &ProjectName,
        root: Digest,
    ) -> Result<bool, StoreError> {
        let Some(project) = self.existing_project(name) else { return Ok(false) };
        let key = (name.clone(), root);
        loop {
            let mut checks = self.large_trees.lock();
            let running_count = checks.values().filter(|check| check.is_running).count();
            let now = UseTime::now();
            let check = checks.entry(key.clone()).or_insert(TreeCheck {
                first_requested_at: now,
                last_requested_at: now,
                is_running: false,
                outcome: None,
            });
            check.last_requested_at = now;

            match &check.outcome {
                Some(CheckOutcome::Complete(epoch)) if *epoch == index_epoch(&project) => {
                    return Ok(true);
                }
                Some(CheckOutcome::Missing(id)) if project.index.peek(id)?.is_none() => {
                    return Ok(false);
                }
                Some(CheckOutcome::Invalid(error)) => return Err(error.clone().into()),
                _ => {}
            }

            let must_wait = check.is_running || running_count >= RUNNING_CHECKS_MAX;
            match (self.control_loop_handle(), must_wait) {
                (Some(_), true) => return Err(StoreError::Pending),
                (Some(store), false) => {
                    let job = BackgroundJob::CheckLargeTree(root);
                    let error = store.start_job(name, job, move |store, name| {
                        store.has_large_tree(name, root).map(drop).map_err(Arc::new)
                    });
                    // Waiting is worthwhile however long the check was queued.
                    let has_failed = matches!(check.outcome, Some(CheckOutcome::Failed));
                    return Err(if has_failed { error } else { StoreError::Pending });
                }
                (None, true) => drop(self.large_trees.finished.wait(checks)),
                (None, false) => {
                    check.is_running = true;
                    drop(checks);
                    return RunningCheck { store: self, key: &key, outcome: None }.run(&project);
                }
            }
        }
    }

    /// Returns a chunk of the tree at `root` that is missing or known to be corrupt, if there is
    /// one. Sorts the tree's chunks on disk, so that the index is read once and in order. Blocks.
    ///
    /// # Errors
    /// Fails like [`Self::has_tree`], if the tree exceeds `limits`.
    pub fn find_missing_in_tree(
        &self,
        project: &ProjectName,
        root: Digest,
        limits: TreeLimits,
    ) -> Result<Option<Digest>, StoreError> {
        let check = || -> Result<(), StoreError> {
            let mut chunks: ChunkSet = self.new_chunk_set(project);
            let mut inserted = Ok(());
            is_tree_complete(&self.chunk_source(project), root, limits, |id| {
                inserted = chunks.insert(id);
                inserted.is_ok()
            })?;
            inserted?;

            let project = self.existing_project(project).ok_or(StoreError::NotFound(root))?;
            chunks.for_each_batch(INDEX_BATCH_LEN, |ids| {
                project.missing(ids)?.first().map_or(Ok(()), |id| Err(StoreError::NotFound(*id)))
            })
        };
        match check() {
            Err(StoreError::NotFound(id) | StoreError::Corrupt(id)) => Ok(Some(id)),
            result => result.map(|()| None),
        }
    }
}

impl RunningCheck<'_> {
    fn run(mut self, project: &ProjectStore) -> Result<bool, StoreError> {
        let ((name, root), epoch) = (self.key, index_epoch(project));
        let missing = self.store.find_missing_in_tree(name, *root, TreeLimits::default());
        self.outcome = match &missing {
            Ok(None) => Some(CheckOutcome::Complete(epoch)),
            Ok(Some(id)) => Some(CheckOutcome::Missing(*id)),
            Err(StoreError::Tree(error)) => Some(CheckOutcome::Invalid(error.clone())),
            Err(_) => Some(CheckOutcome::Failed),
        };
        missing.map(|missing| missing.is_none())
    }
}
