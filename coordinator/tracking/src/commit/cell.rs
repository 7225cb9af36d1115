//! One project's MLflow tracking data in memory, as requests use it.
//!
//! The *host* is the replicated state, which holds the *root* digest of the project's stored tree.
//! A run is *abandoned* if the attempt that started it ended without ending it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use runyard_transport::task::{self, blocking};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use super::{BufferingSwitch, CommitDraft, PointBuffer};
use crate::entity::LoggedMetric;
use crate::error::TrackingError;
use crate::host::TrackingHost;
use crate::limits;
use crate::snapshot::TrackingSnapshot;
use crate::storage::ProjectBlobs;

/// How many times a read is tried if the root keeps changing under it.
const READ_TRIES: usize = 3;

/// A project's snapshots, buffered points and waiting writes.
#[derive(Debug)]
pub(crate) struct ProjectCell {
    pub(crate) blobs: ProjectBlobs,
    pub(crate) host: Arc<dyn TrackingHost>,
    pub(super) buffering: Arc<BufferingSwitch>,
    upload_permits: Arc<Semaphore>,
    /// Exactly what the committed root holds. The lock serializes loads and commits.
    pub(super) committed: tokio::sync::Mutex<Option<TrackingSnapshot>>,
    state: Mutex<CellState>,
}

#[derive(Debug, Default)]
pub(super) struct CellState {
    /// The committed data, with the buffered points and the ends of abandoned runs.
    pub(super) visible: Option<TrackingSnapshot>,
    /// The host's state index when `visible` was last checked for abandoned runs.
    pub(super) checked_index: Option<u64>,
    pub(super) has_uncommitted_run_ends: bool,
    pub(super) pending_points: PointBuffer,
    /// The points of the commit in progress.
    pub(super) flushing_points: Arc<PointBuffer>,
    /// The number of commits that have begun, each of which took the pending points.
    pub(super) commits_begun: u64,
    /// The number of the last commit that succeeded. It also has the points of failed ones.
    pub(super) last_commit: u64,
    pub(super) queue: Vec<QueuedWrite>,
    /// Whether the host's root may be ahead of `visible`, by a commit that is not acknowledged yet.
    pub(super) is_proposing: bool,
    /// Whether a task is committing the queued writes.
    pub(super) has_committer: bool,
    pub(super) has_flush_timer: bool,
}

/// A write that waits for the next commit.
pub(super) struct QueuedWrite {
    pub(super) apply: Box<dyn FnOnce(&mut CommitDraft) + Send>,
    pub(super) committed: oneshot::Sender<Result<(), TrackingError>>,
}

impl std::fmt::Debug for QueuedWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QueuedWrite").finish_non_exhaustive()
    }
}

impl ProjectCell {
    pub(crate) fn new(
        blobs: ProjectBlobs,
        host: Arc<dyn TrackingHost>,
        switch: Arc<BufferingSwitch>,
    ) -> Self {
        let upload_permits = Arc::new(Semaphore::new(limits::UPLOADS_MAX));
        Self {
            blobs,
            host,
            buffering: switch,
            upload_permits,
            committed: None.into(),
            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, CellState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn check_may_write(&self, enforces_quota: bool) -> Result<(), TrackingError> {
        self.host.admit(&self.blobs.project, enforces_quota)
    }

    /// Returns the number of the commit that will have all points so far, and of the last successful one.
    pub(crate) fn commit_numbers(&self) -> (u64, u64) {
        let state = self.state();
        (state.commits_begun + 1, state.last_commit)
    }

    pub(crate) fn upload_permit(&self) -> Result<OwnedSemaphorePermit, TrackingError> {
        Arc::clone(&self.upload_permits).try_acquire_owned().map_err(|_| {
            let limit = limits::UPLOADS_MAX;
            TrackingError::Busy(format!("{limit} artifacts are being uploaded already; try again"))
        })
    }

    pub(crate) async fn snapshot(self: &Arc<Self>) -> Result<TrackingSnapshot, TrackingError> {
        self.with_current(|visible, _| Ok(visible.clone())).await
    }

    /// Acknowledges points from memory. Returns `false` if they must wait for a commit instead.
    pub(crate) async fn try_buffer_points(
        self: &Arc<Self>,
        run_id: &str,
        metrics: &[LoggedMetric],
    ) -> Result<bool, TrackingError> {
        self.with_current(|visible, state| {
            let points = PointBuffer::try_from_metrics(visible, run_id, metrics)?;
            let buffered_count =
                state.pending_points.count + state.flushing_points.count + points.count;
            if buffered_count > limits::BUFFERED_POINTS_MAX || !self.buffering.is_on() {
                return Ok(false);
            }

            points.apply_to(visible);
            state.pending_points.merge(points);
            self.start_flush_timer(state);
            Ok(true)
        })
        .await
    }

    /// Runs `read` on a blocking thread, with a snapshot and with what `collect` took from the
    /// buffers at the same moment.
    pub(crate) async fn read<B: Send + 'static, T: Send + 'static>(
        self: &Arc<Self>,
        collect: impl Fn(&PointBuffer) -> B + Send + Sync,
        read: impl Fn(&ProjectBlobs, &TrackingSnapshot, [B; 2]) -> Result<T, TrackingError>
        + Send
        + Sync
        + 'static,
    ) -> Result<T, TrackingError> {
        let read = Arc::new(read);
        for _ in 0..READ_TRIES {
            let (data, buffered_points) = self
                .with_current(|visible, state| {
                    Ok((
                        visible.clone(),
                        [collect(&state.flushing_points), collect(&state.pending_points)],
                    ))
                })
                .await?;

            let root = data.root();
            let blobs = self.blobs.clone();
            let read = Arc::clone(&read);
            match blocking(move || read(&blobs, &data, buffered_points)).await? {
                // Garbage collection may have deleted chunks that only the earlier root had.
                Err(TrackingError::Internal(message))
                    if root != self.host.root(&self.blobs.project) =>
                {
                    tracing::debug!(why = %message, "failed to read a replaced tracking root; will retry");
                }
                result => return result,
            }
        }
        Err(changed_during_read())
    }

    /// Applies `change` in the next commit, and returns its result once that has succeeded.
    pub(crate) async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut CommitDraft) -> Result<T, TrackingError> + Send + 'static,
    ) -> Result<T, TrackingError> {
        let (result_tx, result_rx) = oneshot::channel();
        let (commit_tx, commit_rx) = oneshot::channel();
        let apply = Box::new(move |draft: &mut CommitDraft| {
            let old_data = draft.data.clone();
            let result = change(draft);
            if result.is_err() {
                draft.data = old_data;
            }
            drop(result_tx.send(result));
        });
        self.enqueue(QueuedWrite { apply, committed: commit_tx })?;

        let stopping_error =
            |_| TrackingError::Unavailable("the coordinator is stopping".to_owned());
        // Even an error waits for the commit, because another write in the same batch may have
        // caused it.
        commit_rx.await.map_err(stopping_error)??;
        result_rx.await.map_err(stopping_error)?
    }

    fn enqueue(self: &Arc<Self>, write: QueuedWrite) -> Result<(), TrackingError> {
        let mut state = self.state();
        if state.queue.len() >= limits::QUEUED_WRITES_MAX {
            return Err(TrackingError::Busy(format!(
                "{} writes are waiting for the blob store already; try again",
                limits::QUEUED_WRITES_MAX
            )));
        }

        state.queue.push(write);
        if !std::mem::replace(&mut state.has_committer, true) {
            drop(task::spawn("tracking-commit", Arc::clone(self).commit_queued()));
        }
        Ok(())
    }

    /// Runs `action` under the lock, once `visible` is up to date.
    async fn with_current<T>(
        self: &Arc<Self>,
        action: impl Fn(&mut TrackingSnapshot, &mut CellState) -> Result<T, TrackingError>,
    ) -> Result<T, TrackingError> {
        for _ in 0..READ_TRIES {
            if let Some(result) = self.if_current(&action) {
                return result;
            }

            // A load continues if this request is cancelled, so that its retry finds it done.
            let cell = Arc::clone(self);
            let load = async move {
                let mut committed = cell.committed.lock().await;
                cell.load_if_outdated(&mut committed).await.map(drop)
            };
            task::spawn("tracking-load", load).await??;
        }
        Err(changed_during_read())
    }

    /// Runs `action` under the lock, or returns `None` if `visible` must be loaded first.
    pub(super) fn if_current<T>(
        self: &Arc<Self>,
        action: impl FnOnce(&mut TrackingSnapshot, &mut CellState) -> T,
    ) -> Option<T> {
        let mut state = self.state();
        let root = state.visible.as_ref()?.root();
        if !state.is_proposing && root != self.host.root(&self.blobs.project) {
            return None;
        }

        let mut visible = state.visible.take()?;
        let index = Some(self.host.state_index());
        if std::mem::replace(&mut state.checked_index, index) != index {
            state.has_uncommitted_run_ends |= visible.end_abandoned_runs(&*self.host);
        }

        let result = action(&mut visible, &mut state);
        state.visible = Some(visible);
        Some(result)
    }
}

fn changed_during_read() -> TrackingError {
    TrackingError::Unavailable("the tracking data changed while it was read; try again".to_owned())
}
