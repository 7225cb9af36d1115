//! The tasks that load a project, commit its writes and flush its points. They run only while they
//! have work.
//!
//! A *cell* holds one project's tracking data in memory. The *host* is the coordinator, which
//! records the root of the project's committed tree. A run is *abandoned* if it is still open after
//! its attempt has ended.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use runyard_transport::task::{self, blocking};

use super::cell::{CellState, ProjectCell};
use super::{CommitDraft, PointBuffer};
use crate::error::TrackingError;
use crate::snapshot::TrackingSnapshot;

/// How long points stay in memory if nothing else is written. A crash loses them, and only
/// agents send theirs again.
const FLUSH_INTERVAL: Duration = Duration::from_secs(3);

type DraftChange = Box<dyn FnOnce(&mut CommitDraft) + Send>;

impl ProjectCell {
    /// Commits the buffered points, if there are any.
    pub(crate) async fn flush(self: &Arc<Self>) {
        let (points, has_uncommitted_ends) = {
            let state = self.state();
            (
                state.pending_points.count + state.flushing_points.count,
                state.has_uncommitted_run_ends,
            )
        };

        // Any write, even an empty one, commits what is buffered.
        if (points > 0 || has_uncommitted_ends)
            && let Err(error) = self.write(|_| Ok(())).await
            && points > 0
        {
            let project = &self.blobs.project;
            tracing::warn!(%project, points, %error, "failed to commit buffered metric points");
        }
    }

    pub(super) fn start_flush_timer(self: &Arc<Self>, state: &mut CellState) {
        if !std::mem::replace(&mut state.has_flush_timer, true) {
            drop(task::spawn("tracking-flush", flush_regularly(Arc::downgrade(self))));
        }
    }

    /// Commits groups of writes until none waits.
    pub(super) async fn commit_queued(self: Arc<Self>) {
        loop {
            let mut committed = self.committed.lock().await;
            let writes = {
                let mut state = self.state();
                state.has_committer = !state.queue.is_empty();
                std::mem::take(&mut state.queue)
            };
            if writes.is_empty() {
                return;
            }

            // The client of a cancelled write may have sent newer ones since.
            let writes = writes.into_iter().filter(|write| !write.committed.is_closed());
            let (changes, result_senders): (Vec<_>, Vec<_>) =
                writes.map(|write| (write.apply, write.committed)).unzip();
            let result = catch_panic(self.commit(&mut committed, changes)).await;
            result_senders.into_iter().for_each(|sender| drop(sender.send(result.clone())));
        }
    }

    async fn commit(
        self: &Arc<Self>,
        committed: &mut Option<TrackingSnapshot>,
        changes: Vec<DraftChange>,
    ) -> Result<(), TrackingError> {
        let base = self.load_if_outdated(committed).await?;
        let points = {
            let mut state = self.state();
            state.commits_begun += 1;
            state.flushing_points = Arc::new(std::mem::take(&mut state.pending_points));
            Arc::clone(&state.flushing_points)
        };
        let result = catch_panic(self.store_and_propose(base, points, changes)).await;

        let mut state = self.state();
        state.is_proposing = false;
        let points = std::mem::take(&mut state.flushing_points);
        match result {
            Ok(data) => {
                state.last_commit = state.commits_begun;
                self.publish(&mut state, data.clone());
                *committed = Some(data);
                Ok(())
            }
            // The proposal may still commit. The root then differs from the one in memory, so the
            // project is reloaded. These points are then stored twice, but readers drop duplicates.
            Err(error) => {
                let newer_points =
                    std::mem::replace(&mut state.pending_points, Arc::unwrap_or_clone(points));
                state.pending_points.merge(newer_points);
                Err(error)
            }
        }
    }

    async fn store_and_propose(
        &self,
        base: TrackingSnapshot,
        points: Arc<PointBuffer>,
        changes: Vec<DraftChange>,
    ) -> Result<TrackingSnapshot, TrackingError> {
        let old_root = base.root();
        let host = Arc::clone(&self.host);
        let mut draft = CommitDraft::new(&self.blobs, base);
        let store_task = blocking(move || {
            draft.add_points(PointBuffer::clone(&points));
            draft.data.end_abandoned_runs(&*host);
            changes.into_iter().for_each(|change| change(&mut draft));
            draft.store()
        });
        let (data, _collection_guards) = store_task.await??;

        if let Some(new_root) = data.root().filter(|new_root| Some(*new_root) != old_root) {
            self.state().is_proposing = true;
            self.host.commit(&self.blobs.project, old_root, new_root).await?;
        }
        Ok(data)
    }

    /// Returns what the host's root holds, loading it unless `committed` is that already.
    pub(super) async fn load_if_outdated(
        self: &Arc<Self>,
        committed: &mut Option<TrackingSnapshot>,
    ) -> Result<TrackingSnapshot, TrackingError> {
        let root = self.host.root(&self.blobs.project);
        if let Some(data) = committed.as_ref().filter(|data| data.root() == root)
            && self.state().visible.is_some()
        {
            return Ok(data.clone());
        }

        let blobs = self.blobs.clone();
        let memory_bytes_max = self.host.memory_bytes_max();
        let data =
            blocking(move || TrackingSnapshot::load(&blobs, root, memory_bytes_max)).await??;
        self.publish(&mut self.state(), data.clone());
        Ok(committed.insert(data).clone())
    }

    /// Makes committed data visible.
    fn publish(self: &Arc<Self>, state: &mut CellState, mut data: TrackingSnapshot) {
        state.pending_points.apply_to(&mut data);
        // The new snapshot has yet to be checked for abandoned runs.
        state.checked_index = None;
        state.has_uncommitted_run_ends = false;
        if data.has_runs_in_attempts() {
            self.start_flush_timer(state);
        }
        state.visible = Some(data);
    }
}

/// Flushes while points are buffered. It also watches the MLflow runs that stages have open, so that
/// each gets its attempt's outcome before that attempt is archived.
async fn flush_regularly(cell: Weak<ProjectCell>) {
    loop {
        tokio::time::sleep(FLUSH_INTERVAL).await;
        let Some(cell) = cell.upgrade().filter(|cell| !cell.buffering.is_closed()) else { return };

        // Bringing the snapshot up to date ends the runs whose attempts have ended.
        drop(catch_panic(async { Ok(cell.if_current(|_, _| ())) }).await);
        cell.flush().await;

        let mut state = cell.state();
        state.has_flush_timer = state.pending_points.count + state.flushing_points.count > 0
            || state.visible.as_ref().is_some_and(TrackingSnapshot::has_runs_in_attempts);
        if !state.has_flush_timer {
            return;
        }
    }
}

/// Logs a panic of `step` and returns it as an error. A task that died would leave its flag in
/// [`CellState`] set, so that no other would ever start.
async fn catch_panic<T>(
    step: impl Future<Output = Result<T, TrackingError>>,
) -> Result<T, TrackingError> {
    AssertUnwindSafe(step).catch_unwind().await.unwrap_or_else(|panic| {
        let panic = task::panic_text(&*panic);
        tracing::error!(panic, "update of the tracking data panicked");
        Err(TrackingError::Internal(format!("failed to update the tracking data: {panic}")))
    })
}
