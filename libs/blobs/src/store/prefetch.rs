//! Lets control loops use a bucket without ever waiting for it.
//!
//! Within [`BlobStore::without_waiting`], a read is served from memory. If that is not possible, it
//! fails with [`StoreError::Pending`] and is repeated on a background thread, which keeps the chunks
//! that it reads. The loop's next pass then finds them, and decides from the state of that time.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use runyard_types::{Digest, ProjectName};
use tokio::sync::watch;

use super::availability::warn_of_outage;
use super::{BlobStore, StoreError};

/// Maximum number of background threads. Further work is started by later passes.
const JOBS_MAX: usize = 32;
/// How long a call counts as pending, which says that waiting for it is worthwhile.
const PENDING_MAX: Duration = Duration::from_secs(10);
/// How long failed work is not started again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The size above which prefetched chunks are dropped once they are idle.
const CACHED_BYTES_TARGET: usize = 32 << 20;
/// How long a chunk is kept after its last use whatever the size, so that a tree of any size is
/// still there for the next pass.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Counted for each chunk in addition to its data.
const OVERHEAD_BYTES: usize = 128;

thread_local! {
    /// The store of the current [`BlobStore::without_waiting`] call.
    static NON_WAITING_STORE: RefCell<Option<Arc<BlobStore>>> = const { RefCell::new(None) };
}

/// Restores the store of the enclosing call on drop.
struct EnclosingStore(Option<Arc<BlobStore>>);

impl Drop for EnclosingStore {
    fn drop(&mut self) {
        NON_WAITING_STORE.set(self.0.take());
    }
}

/// Identifies background work within a project, so that it runs once however often it is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum BackgroundJob {
    ReadChunk(Digest),
    ReadTree(Digest),
    ListTree(Digest),
    HashSelection(Digest),
    CheckTree(Digest),
    CheckLargeTree(Digest),
    WriteTree(Digest),
    WriteStageCacheEntry(Digest),
}

/// A store's background work, and the verified chunks that it has read.
#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    jobs: Mutex<BackgroundJobs>,
    chunks: Mutex<PrefetchedChunks>,
    finished: watch::Sender<()>,
    /// The outcomes of [`BlobStore::selection_digest`].
    pub(super) selections: Mutex<HashMap<JobKey, Result<Digest, StoreError>>>,
}

type JobKey = (ProjectName, BackgroundJob);

#[derive(Debug, Default)]
struct BackgroundJobs {
    running: HashSet<JobKey>,
    /// When each job that has not succeeded yet was first and last asked for.
    requested_at: HashMap<JobKey, (Instant, Instant)>,
}

impl BackgroundJobs {
    /// Records that a call needs the job, and returns the call's error.
    fn record_request(&mut self, key: JobKey, now: Instant) -> StoreError {
        let (first_request, last_request) = self.requested_at.entry(key).or_insert((now, now));
        *last_request = now;
        if now - *first_request < PENDING_MAX {
            StoreError::Pending
        } else {
            StoreError::Overloaded
        }
    }
}

#[derive(Default)]
struct PrefetchedChunks {
    /// Each chunk's last use and data.
    by_id: HashMap<Digest, (Instant, Bytes)>,
    bytes: usize,
}

impl std::fmt::Debug for PrefetchedChunks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PrefetchedChunks").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Prefetcher {
    fn jobs(&self) -> MutexGuard<'_, BackgroundJobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn chunks(&self) -> MutexGuard<'_, PrefetchedChunks> {
        self.chunks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_running(&self, project: &ProjectName, job: BackgroundJob) -> bool {
        self.jobs().running.contains(&(project.clone(), job))
    }

    pub(super) fn get(&self, id: &Digest) -> Option<Bytes> {
        let mut chunks = self.chunks();
        let (used_at, data) = chunks.by_id.get_mut(id)?;
        *used_at = Instant::now();
        Some(data.clone())
    }

    pub(super) fn insert(&self, id: Digest, data: &[u8]) {
        let PrefetchedChunks { by_id, bytes } = &mut *self.chunks();
        by_id.entry(id).or_insert_with(|| {
            *bytes += data.len() + OVERHEAD_BYTES;
            // A slice would keep its whole block alive.
            (Instant::now(), Bytes::copy_from_slice(data))
        });
    }

    fn drop_idle(&self) {
        self.jobs().requested_at.retain(|_, (_, last_request)| last_request.elapsed() < IDLE_MAX);
        let PrefetchedChunks { by_id, bytes } = &mut *self.chunks();
        by_id.retain(|_, (used_at, data)| {
            let is_retained = *bytes <= CACHED_BYTES_TARGET || used_at.elapsed() < IDLE_MAX;
            *bytes -= if is_retained { 0 } else { data.len() + OVERHEAD_BYTES };
            is_retained
        });
    }
}

/// Ends a job on drop, so also if its thread panics or cannot be started.
struct RunningJob {
    store: Arc<BlobStore>,
    key: JobKey,
}

impl Drop for RunningJob {
    fn drop(&mut self) {
        self.store.prefetcher.jobs().running.remove(&self.key);
    }
}

impl BlobStore {
    /// Runs `work`. On this thread, reading a chunk or a tree, merging trees and using the stage
    /// cache do not wait for a bucket meanwhile. What would have to wait fails with
    /// [`StoreError::Pending`] and continues in the background, so that a later call succeeds.
    ///
    /// A directory is read as usual, except that a large tree is checked in the background too.
    pub fn without_waiting<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        let _enclosing = EnclosingStore(NON_WAITING_STORE.replace(Some(Arc::clone(self))));
        work()
    }

    /// Returns a receiver that is notified when [pending](StoreError::is_pending) calls may succeed.
    pub fn watch_prefetches(&self) -> watch::Receiver<()> {
        self.prefetcher.finished.subscribe()
    }

    /// Tells those whose calls failed with [`StoreError::Pending`] to try again.
    pub(super) fn wake_pending_callers(&self) {
        self.prefetcher.finished.send_replace(());
    }

    /// Returns this store if the current thread must not wait for its bucket.
    pub(super) fn non_waiting_handle(&self) -> Option<Arc<Self>> {
        self.control_loop_handle().filter(|store| store.raw_files().is_bucket())
    }

    /// Returns this store if the current thread is within [`Self::without_waiting`].
    pub(super) fn control_loop_handle(&self) -> Option<Arc<Self>> {
        NON_WAITING_STORE
            .with_borrow(|store| store.clone().filter(|current| std::ptr::eq(&**current, self)))
    }

    /// Runs `work` on its own thread, unless the same job or too many others are running. It may be
    /// run twice. Returns the error for the call that needs it.
    pub(super) fn start_job(
        self: Arc<Self>,
        project: &ProjectName,
        job: BackgroundJob,
        work: impl Fn(&Self, &ProjectName) -> Result<(), Arc<StoreError>> + Send + 'static,
    ) -> StoreError {
        let key = (project.clone(), job);
        let mut jobs = self.prefetcher.jobs();
        let pending = jobs.record_request(key.clone(), Instant::now());
        if jobs.running.len() >= JOBS_MAX || !jobs.running.insert(key.clone()) {
            return pending;
        }
        drop(jobs);

        let running = RunningJob { store: self, key };
        let run = move || {
            let store = Arc::clone(&running.store);
            let started = Instant::now();
            let (project, _) = &running.key;
            let mut result = work(&store, project);
            // The first chunks of a long job would count as idle before they could be used.
            if result.is_ok() && started.elapsed() > IDLE_MAX / 2 {
                result = work(&store, project);
            }

            match result.as_ref().map_err(|error| &**error) {
                // The next call gets the same answer without a request.
                Ok(())
                | Err(StoreError::NotFound(_) | StoreError::Corrupt(_) | StoreError::Tree(_)) => {
                    store.prefetcher.jobs().requested_at.remove(&running.key);
                }
                Err(error) => {
                    warn_of_outage(error);
                    std::thread::sleep(RETRY_DELAY);
                }
            }

            store.prefetcher.drop_idle();
            drop(running);
            store.wake_pending_callers();
        };

        if let Err(error) = std::thread::Builder::new().name("prefetch".into()).spawn(run) {
            warn_of_outage(&StoreError::io("start a thread for", "the bucket")(error));
        }
        pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_is_pending_only_for_a_limited_time() {
        let (mut jobs, now) = (BackgroundJobs::default(), Instant::now());
        let key =
            |id: &[u8]| (ProjectName::default_project(), BackgroundJob::ReadTree(Digest::of(id)));
        assert!(jobs.record_request(key(b"a"), now).is_pending());
        assert!(jobs.record_request(key(b"a"), now + PENDING_MAX / 2).is_pending());
        let stalled = jobs.record_request(key(b"a"), now + PENDING_MAX);
        assert!(stalled.is_transient() && !stalled.is_pending());
        assert!(jobs.record_request(key(b"b"), now + PENDING_MAX).is_pending());
    }
}
