//! Remembers the chunks that each attempt has uploaded or asked for, so that a collection with a short
//! grace period can spare them and still delete other recent garbage.
//!
//! Invariant: a chunk is recorded before it is stored or reported present. A collection therefore
//! finds the record, or began before that use, which then protects the chunk.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_types::{AttemptKey, Digest, ProjectName};

use super::inventory::index_pages;
use super::{ChunkMarks, CollectError, Collection};
use crate::store::index::UseTime;
use crate::store::{BlobStore, StoreError};

/// Bounds the number of records. Further attempts count as [`UploadOwner::AnyAttempt`].
const RECORDS_MAX: usize = 65_536;

/// For whom a request uploads.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum UploadOwner {
    /// A user, whose client uploads collected chunks again.
    User,
    Attempt(AttemptKey),
    /// An agent that names no attempt, as in release 0.4.
    AnyAttempt,
}

#[derive(Debug)]
struct UploadRecord {
    chunks: ChunkMarks,
    updated_at: UseTime,
}

type UploadRecords = HashMap<(ProjectName, UploadOwner), UploadRecord>;

#[derive(Debug, Default)]
pub(in crate::store) struct AttemptUploads(Mutex<UploadRecords>);

impl AttemptUploads {
    fn lock(&self) -> MutexGuard<'_, UploadRecords> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BlobStore {
    /// Records that `owner` relies on `chunks`. Call it before storing them or looking them up. Blocks.
    pub fn record_upload(
        &self,
        project: &ProjectName,
        owner: &UploadOwner,
        chunks: impl IntoIterator<Item = Digest>,
    ) -> Result<(), StoreError> {
        if *owner == UploadOwner::User {
            return Ok(());
        }

        let mut records = self.attempt_uploads.lock();
        let owner =
            if records.len() < RECORDS_MAX { owner.clone() } else { UploadOwner::AnyAttempt };
        let updated_at = UseTime::now();
        let record = records
            .entry((project.clone(), owner))
            .or_insert_with(|| UploadRecord { chunks: self.new_chunk_set(project), updated_at });
        record.updated_at = updated_at;
        chunks.into_iter().try_for_each(|id| record.chunks.insert(&id))
    }
}

impl Collection {
    /// Forgets the uploads of the project's attempts that are not in `unfinished`, which must come
    /// from the same state as the roots.
    pub fn forget_finished_attempts(&self, unfinished: &BTreeSet<AttemptKey>) {
        self.store.attempt_uploads.lock().retain(|(project, owner), record| {
            let is_unfinished = match owner {
                UploadOwner::Attempt(attempt) => unfinished.contains(attempt),
                UploadOwner::AnyAttempt | UploadOwner::User => !unfinished.is_empty(),
            };
            // An attempt may have been placed since the state was read.
            *project != self.project.name || is_unfinished || record.updated_at >= self.started_at
        });
    }

    /// Returns the recorded chunks that were used within `period` before the collection began.
    pub(super) fn recent_uploads(&self, period: Duration) -> Result<ChunkMarks, CollectError> {
        let name = &self.project.name;
        let mut recorded: ChunkMarks = self.store.new_chunk_set(name);
        for ((project, _), record) in self.store.attempt_uploads.lock().iter_mut() {
            if project == name {
                recorded.insert_all(&mut record.chunks)?;
            }
        }

        let (mut recent, since) = (self.store.new_chunk_set(name), self.started_at.minus(period));
        for page in index_pages(&self.project) {
            self.check_may_continue()?;
            for (id, _, _, last_use) in page? {
                if last_use >= since && recorded.contains(&id)? {
                    recent.insert(&id)?;
                }
            }
        }
        Ok(recent)
    }
}
