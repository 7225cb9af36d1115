//! Connects the store of MLflow tracking data to the replicated state and to the leader's life cycle.
//!
//! A project's *root* is the digest of the tree that holds its tracking data. A *commit* replaces
//! it. The store's *host* is its interface to the coordinator.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use runyard_blobs::BlobStore;
use runyard_replication::{ProposalError, ReplicatedState};
use runyard_requests::admission::memory;
use runyard_requests::grpc_status;
use runyard_state::{Command, SetTrackingRoot};
use runyard_tracking::{AttemptEnd, TrackedRunStatus, TrackingError, TrackingHost, TrackingStore};
use runyard_transport::task;
use runyard_types::{
    AttemptKey, ByteSize, Cause, Digest, Outcome, ProjectName, RunName, TimestampMs,
};

/// How long what a client has deleted can be restored.
pub const DELETED_DATA_RETENTION: Duration = Duration::from_secs(7 * 86_400);
/// How long a handover or a deletion waits for a commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long buffering is suspended for a handover. It resumes if the handover fails.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a store that commits through `replicated`. For a leader, that must be bound to its term.
pub fn open(replicated: &ReplicatedState, store: &Arc<BlobStore>) -> TrackingStore {
    let host = ReplicatedHost { replicated: replicated.clone(), store: Arc::clone(store) };
    TrackingStore::new(Arc::clone(store), Arc::new(host))
}

/// Commits the buffered metric points before this coordinator gives up its leadership.
pub async fn prepare_hand_over(tracking: &TrackingStore) {
    if tokio::time::timeout(COMMIT_TIMEOUT, tracking.suspend_buffering(HAND_OVER_TIMEOUT))
        .await
        .is_err()
    {
        tracing::warn!("timed out committing buffered metric points");
    }
}

/// Removes the data of deleted pipeline runs, and what clients deleted at least `keep_deleted` ago.
/// After a failure, the next garbage collection tries again.
pub async fn purge(tracking: &TrackingStore, project: &ProjectName, keep_deleted: Duration) {
    match tracking.project(project).purge(keep_deleted).await {
        Ok(0) => {}
        Ok(entities) => tracing::info!(%project, entities, "purged deleted tracking data"),
        Err(error) => tracing::warn!(%project, %error, "failed to purge deleted tracking data"),
    }
}

/// Purges what a deleted pipeline run logged. If the blob store is slow, that continues in the
/// background.
pub async fn purge_after_run_deletion(tracking: &TrackingStore, project: ProjectName) {
    let tracking = tracking.clone();
    let purged = async move { purge(&tracking, &project, DELETED_DATA_RETENTION).await };
    drop(tokio::time::timeout(COMMIT_TIMEOUT, task::spawn("tracking-purge", purged)).await);
}

#[derive(Debug)]
struct ReplicatedHost {
    replicated: ReplicatedState,
    store: Arc<BlobStore>,
}

impl TrackingHost for ReplicatedHost {
    fn root(&self, project: &ProjectName) -> Option<Digest> {
        self.replicated.local_view().state.tracking_roots.get(project).copied()
    }

    fn commit(
        &self,
        project: &ProjectName,
        from: Option<Digest>,
        to: Digest,
    ) -> BoxFuture<'_, Result<(), TrackingError>> {
        let command =
            Command::SetTrackingRoot(SetTrackingRoot { project: project.clone(), from, to });
        Box::pin(async move {
            self.replicated.propose(command).await.map(drop).map_err(|error| match error {
                ProposalError::DiskFull { .. } => TrackingError::Refused(error.to_string()),
                error => TrackingError::Unavailable(
                    grpc_status::proposal_status(error).message().to_owned(),
                ),
            })
        })
    }

    fn admit(&self, project: &ProjectName, enforces_quota: bool) -> Result<(), TrackingError> {
        let view = self.replicated.local_view();
        if !enforces_quota {
            return Ok(());
        }

        let checked =
            view.state.check_storage_quota(project, ByteSize(self.store.stored_bytes(project)));
        checked.map_err(|refusal| TrackingError::Refused(refusal.to_string()))
    }

    fn memory_bytes_max(&self) -> u64 {
        memory::limit() / 4
    }

    fn state_index(&self) -> u64 {
        self.replicated.local_view().index
    }

    fn attempt_end(&self, key: &AttemptKey) -> Option<AttemptEnd> {
        let view = self.replicated.local_view();
        let Some((_, attempt)) = view.state.attempt(key) else {
            // Its run has been archived or deleted.
            return Some(AttemptEnd {
                status: TrackedRunStatus::Killed,
                at_ms: None,
                exited_ms: None,
            });
        };

        let status = match attempt.outcome.as_ref()? {
            Outcome::Succeeded => TrackedRunStatus::Finished,
            Outcome::Ended { cause: Cause::Failure, .. } => TrackedRunStatus::Failed,
            Outcome::Ended { cause: Cause::Error | Cause::Cancelled, .. } => {
                TrackedRunStatus::Killed
            }
        };
        let signed_ms = |at: TimestampMs| i64::try_from(at.0).ok();
        Some(AttemptEnd {
            status,
            at_ms: attempt.ended_at.and_then(signed_ms),
            exited_ms: attempt.exit.as_ref().and_then(|exit| signed_ms(exit.ended_at)),
        })
    }

    fn is_run_deleted(&self, project: &ProjectName, run: &RunName) -> bool {
        self.replicated.local_view().state.is_deleted(project, run)
    }
}
