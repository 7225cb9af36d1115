//! Coordinates garbage collection with the rest of the process. A *guard* protects the chunks in
//! use, a *hold* delays the listing of roots, and a *pause* stops collection altogether.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::CollectError;
use super::safeguard::Safeguard;
use crate::store::BlobStore;
use crate::store::index::UseTime;

/// How often a collection checks whether the holds that it waits for have been released.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A store's open guards, holds and pauses.
#[derive(Debug, Default)]
pub(in crate::store) struct GuardSet {
    open: Arc<Mutex<OpenGuards>>,
    collection_lock: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct OpenGuards {
    keys: BTreeSet<GuardKey>,
    issued_count: u64,
    /// When this process last became the writer. It knows of no earlier uses.
    writer_since: UseTime,
}

/// A guard's kind, when it was taken, and a number that makes it unique.
type GuardKey = (GuardKind, UseTime, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum GuardKind {
    Use,
    Hold,
    Pause,
}

/// Restricts collection until it is dropped. See [`BlobStore::guard_against_collection`].
#[derive(Debug)]
#[must_use = "the protection ends when the guard is dropped"]
pub struct CollectionGuard {
    open: Arc<Mutex<OpenGuards>>,
    key: GuardKey,
}

/// Keeps collections from running until it is dropped.
pub type CollectionPause = CollectionGuard;

/// The exclusive right to collect a store.
#[derive(Debug)]
pub struct CollectionPermit {
    _locked: tokio::sync::OwnedMutexGuard<()>,
}

fn lock(open: &Mutex<OpenGuards>) -> MutexGuard<'_, OpenGuards> {
    open.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for CollectionGuard {
    fn drop(&mut self) {
        lock(&self.open).keys.remove(&self.key);
    }
}

impl GuardSet {
    fn acquire(&self, kind: GuardKind) -> CollectionGuard {
        let mut open = lock(&self.open);
        open.issued_count += 1;
        let key = (kind, UseTime::now(), open.issued_count);
        open.keys.insert(key);
        CollectionGuard { open: Arc::clone(&self.open), key }
    }

    fn oldest(&self, kind: GuardKind) -> Option<UseTime> {
        let open = lock(&self.open);
        let first = open.keys.range((kind, UseTime::default(), 0)..).next();
        first.filter(|(first_kind, ..)| *first_kind == kind).map(|(_, taken_at, _)| *taken_at)
    }

    /// Returns the time from which uses protect chunks from a collection that begins now.
    pub(super) fn protected_since(&self) -> UseTime {
        // Read the clock first: a guard that is not open yet is then taken at a later time.
        let now = UseTime::now();
        match self.oldest(GuardKind::Use) {
            // Only tests ever switch a safeguard off.
            Some(oldest) if Safeguard::Guards.is_active() => oldest.min(now),
            _ => now,
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.oldest(GuardKind::Pause).is_some()
    }

    pub(super) fn writer_since(&self) -> UseTime {
        lock(&self.open).writer_since
    }

    pub(super) fn record_takeover(&self) {
        lock(&self.open).writer_since = UseTime::now();
    }
}

impl BlobStore {
    /// Protects every chunk that is stored, read or reported present from now on.
    ///
    /// To make a blob a root, take a guard, check that the blob is complete (or store it), propose
    /// the command, and drop the guard once the proposal has returned. A collection then either
    /// finds the root in the state or spares its chunks. Guards are cheap and never wait.
    pub fn guard_against_collection(&self) -> CollectionGuard {
        self.guards.acquire(GuardKind::Use)
    }

    /// Keeps collections from listing their roots. A backup takes a hold before it reads the state,
    /// and drops it once the backup is listed as a root. Does not wait for a running collection.
    pub async fn hold_collection(&self) -> CollectionGuard {
        self.guards.acquire(GuardKind::Hold)
    }

    /// Waits until the [holds](Self::hold_collection) that are open now have been dropped.
    pub async fn wait_for_collection_holds(&self) {
        let now = UseTime::now();
        while self.guards.oldest(GuardKind::Hold).is_some_and(|oldest| oldest <= now) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops a running collection, waits for it to end, and refuses new ones until the result is
    /// dropped.
    pub async fn pause_collection(&self) -> CollectionPause {
        let pause = self.guards.acquire(GuardKind::Pause);
        drop(self.guards.collection_lock.lock().await);
        pause
    }

    /// Waits until no other collection runs.
    ///
    /// # Errors
    /// Fails if collection is paused.
    pub async fn acquire_collection_permit(&self) -> Result<CollectionPermit, CollectError> {
        let permit = CollectionPermit {
            _locked: Arc::clone(&self.guards.collection_lock).lock_owned().await,
        };
        if self.guards.is_paused() { Err(CollectError::Paused) } else { Ok(permit) }
    }

    /// Returns how long this process has been the writer.
    pub fn time_as_writer(&self) -> Duration {
        self.guards.writer_since().elapsed()
    }
}
