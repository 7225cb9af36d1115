//! The handles to all projects and to one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_blobs::BlobStore;
use runyard_types::ProjectName;

use crate::commit::{BufferingSwitch, CommitDraft, ProjectCell};
use crate::entity::StageOrigin;
use crate::error::TrackingError;
use crate::host::TrackingHost;
use crate::snapshot::TrackingSnapshot;
use crate::storage::{ChunkCache, ProjectBlobs};

/// The tracking data of all projects, for one term of a leader. Cheap to clone.
#[derive(Debug, Clone)]
pub struct TrackingStore {
    buffer_id: u64,
    blobs: Arc<BlobStore>,
    host: Arc<dyn TrackingHost>,
    cache: Arc<ChunkCache>,
    buffering: Arc<BufferingSwitch>,
    /// Each project's snapshots, buffered metric points and waiting writes.
    cells: Arc<Mutex<BTreeMap<ProjectName, Arc<ProjectCell>>>>,
}

impl TrackingStore {
    /// Creates a store that loads each project on first use.
    pub fn new(blobs: Arc<BlobStore>, host: Arc<dyn TrackingHost>) -> Self {
        Self {
            buffer_id: rand::random::<u64>().max(1),
            blobs,
            host,
            cache: Arc::default(),
            buffering: Arc::default(),
            cells: Arc::default(),
        }
    }

    /// Returns a number other than 0 that tells this store's buffered points from another leader's.
    pub fn buffer_id(&self) -> u64 {
        self.buffer_id
    }

    /// Returns a handle that writes as a user. See [`ProjectTracking::written_by`].
    pub fn project(&self, project: &ProjectName) -> ProjectTracking {
        let mut cells = self.cells();
        let cell = cells.entry(project.clone()).or_insert_with(|| {
            let blobs = ProjectBlobs::new(
                Arc::clone(&self.blobs),
                project.clone(),
                Arc::clone(&self.cache),
            );
            Arc::new(ProjectCell::new(blobs, Arc::clone(&self.host), Arc::clone(&self.buffering)))
        });
        ProjectTracking { cell: Arc::clone(cell), origin: None }
    }

    /// Commits all buffered points. For `duration`, points are then acknowledged only once they are
    /// committed, so that the leader can hand over without losing any.
    pub async fn suspend_buffering(&self, duration: Duration) {
        self.buffering.suspend(duration);
        self.flush().await;
    }

    /// Tries once to commit all buffered points, and stops buffering and the store's timers for good.
    pub async fn close(&self) {
        self.buffering.close();
        self.flush().await;
    }

    async fn flush(&self) {
        let cells: Vec<Arc<ProjectCell>> = self.cells().values().cloned().collect();
        let flushes: Vec<_> = cells.iter().map(|cell| cell.flush()).collect();
        futures::future::join_all(flushes).await;
    }

    fn cells(&self) -> MutexGuard<'_, BTreeMap<ProjectName, Arc<ProjectCell>>> {
        self.cells.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads and writes one project's tracking data. Cheap to clone.
///
/// All methods are cancel-safe: a cancelled write happens wholly or not at all.
#[derive(Debug, Clone)]
pub struct ProjectTracking {
    pub(super) cell: Arc<ProjectCell>,
    pub(super) origin: Option<StageOrigin>,
}

impl ProjectTracking {
    /// Makes this handle write as a stage, or as a user if `origin` is `None`. Runs and models record
    /// the stage that creates them. As with its outputs, the storage quota does not stop a stage.
    #[must_use]
    pub fn written_by(self, origin: Option<StageOrigin>) -> Self {
        Self { origin, ..self }
    }

    /// Returns the metadata as of now, including every acknowledged write. Takes constant time once
    /// the project is loaded. Drop it before a write, which otherwise copies the run.
    pub async fn snapshot(&self) -> Result<TrackingSnapshot, TrackingError> {
        self.cell.snapshot().await
    }

    /// Returns the number of the next commit. The points that are buffered now are durable once
    /// [`Self::last_commit`] has reached it.
    pub fn next_commit(&self) -> u64 {
        self.cell.commit_numbers().0
    }

    /// Returns the number of this store's last successful commit, or 0.
    pub fn last_commit(&self) -> u64 {
        self.cell.commit_numbers().1
    }

    /// Commits the buffered points now.
    pub async fn commit_points(&self) -> Result<(), TrackingError> {
        self.cell.write(|_| Ok(())).await
    }

    /// Checks that this writer may add data.
    pub(super) fn check_may_add_data(&self) -> Result<(), TrackingError> {
        let is_subject_to_quota = self.origin.is_none();
        self.cell.check_may_write(is_subject_to_quota)
    }

    /// Commits a change that adds data.
    pub(super) async fn commit_within_quota<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut CommitDraft) -> Result<T, TrackingError> + Send + 'static,
    ) -> Result<T, TrackingError> {
        self.check_may_add_data()?;
        self.cell.write(|draft| draft.data.check_memory_limit().and_then(|()| change(draft))).await
    }

    /// Commits a change that ends or removes something, which the storage quota must not prevent.
    pub(super) async fn commit_without_quota<T: Send + 'static>(
        &self,
        change: impl FnOnce(&mut CommitDraft) -> Result<T, TrackingError> + Send + 'static,
    ) -> Result<T, TrackingError> {
        let is_subject_to_quota = false;
        self.cell.check_may_write(is_subject_to_quota)?;
        self.cell.write(change).await
    }
}
