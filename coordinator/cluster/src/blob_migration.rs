//! Moves the blobs to another directory or bucket while the coordinators keep serving.
//!
//! Almost everything is copied first, with collection paused. Then:
//!
//! * A standalone coordinator records the new store and restarts. Startup copies the remainder while
//!   nothing is writing. If that fails, the blobs stay in the old directory.
//! * The leader of a shared store stops writing, copies the remainder, and commits the move to the
//!   replicated state in the same term. Each coordinator restarts with the new store once it sees
//!   that, and none writes to the old store again.
//!
//! Invariant: nothing is deleted from the old store, which is complete until the move is recorded.

mod checks;
mod copying;
mod following;

use std::sync::PoisonError;
use std::time::Duration;

use runyard_blobs::store::CopyProgress;
use runyard_datadir::blob_dir::is_same_location;
use runyard_datadir::shared_blob_dir::retired_blob_dir;
use runyard_proto::v1::MoveBlobsResponse;
use runyard_requests::grpc_status;
use runyard_state::{Command, RecordBlobMove};
use runyard_transport::task;
use tokio::sync::mpsc;
use tonic::Status;

pub(crate) use self::checks::answer_check;
pub use self::following::follow_blob_migrations;
use crate::blob_migration_state::MigrationProgress;
use crate::context::ClusterContext;

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// How long after its restart the leader waits for the others, before it reports the move as done.
const PEER_RESTART_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs `work` on a blocking thread. `operation` names it in case it panics.
async fn run_step<T: Send + 'static>(
    operation: &'static str,
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let result = task::blocking(work).await;
    result.unwrap_or_else(|error| Err(grpc_status::describe_task_failure(operation, &error)))
}

/// Migrates the blobs to `dir` and streams progress. The migration continues if the client
/// disconnects. Repeating the request resumes an interrupted migration.
pub async fn migrate_with_progress(
    ctx: ClusterContext,
    dir: String,
) -> Result<mpsc::Receiver<Result<MoveBlobsResponse, Status>>, Status> {
    let (sender, receiver) = mpsc::channel(1);
    let mut next_response = Ok(start_or_poll(&ctx, &dir).await?);
    drop(task::spawn("blobs-told", async move {
        loop {
            let is_last = next_response.as_ref().map_or(true, |response| response.is_done);
            if sender.send(next_response).await.is_err() || is_last {
                return;
            }
            tokio::select! {
                // Both branches are cancel-safe. The client retries, and the restarted coordinator
                // responds.
                () = ctx.blob_migration.stop.cancelled() => return,
                () = tokio::time::sleep(PROGRESS_INTERVAL) => next_response = start_or_poll(&ctx, &dir).await,
            }
        }
    }));
    Ok(receiver)
}

async fn start_or_poll(ctx: &ClusterContext, dir: &str) -> Result<MoveBlobsResponse, Status> {
    let migration = &ctx.blob_migration;
    let writable = ctx.store.raw_files().check_writable();
    writable.map_err(|error| Status::failed_precondition(error.to_string()))?;

    let target = checks::parse_target(dir)?;
    let recorded = ctx.replicated.local_view().state.blob_move.clone();
    if recorded.number > migration.store_number {
        let failure =
            migration.follow_failure.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(reason) = failure else {
            return Ok(progress_response(migration.progress().as_ref()));
        };
        return Err(Status::failed_precondition(format!(
            "the blobs have been moved to {}, but the leader cannot use it and keeps trying: {reason}",
            recorded.to
        )));
    }

    if ctx.store.is_shared() && is_same_location(ctx.store.location(), &target) {
        let old_location = match recorded.number {
            // The state records no move, as when a standalone coordinator moved its blobs.
            0 => Some(retired_blob_dir(&migration.data_dir))
                .filter(|old_location| old_location.exists())
                .map(|old_location| old_location.display().to_string()),
            _ if checks::check_peers(ctx, None).await.is_ok() => Some(recorded.from),
            _ if migration.started_at.elapsed() < PEER_RESTART_TIMEOUT => {
                return Ok(progress_response(None));
            }
            // A coordinator that has missed the move needs the old store for one more start.
            _ => None,
        };
        return Ok(MoveBlobsResponse {
            is_done: true,
            // The location that the blobs have left.
            left: old_location.unwrap_or_default(),
            ..Default::default()
        });
    }

    let current = migration.progress().clone();
    match current {
        Some(MigrationProgress { failure: Some(reason), target: failed_target, .. }) => {
            migration.progress().take();
            if failed_target == target.to_string() {
                return Err(move_failed(&reason));
            }
        }
        Some(progress) if progress.target != target.to_string() => {
            return Err(Status::failed_precondition(format!(
                "the blobs are already being moved to {}",
                progress.target
            )));
        }
        Some(progress) => return Ok(progress_response(Some(&progress))),
        None => {}
    }

    if let Some(reason) = recorded.failure {
        let clear_failure = Command::RecordBlobMove(RecordBlobMove::SetFailure(None));
        ctx.replicated.propose(clear_failure).await.map_err(grpc_status::proposal_status)?;
        return Err(move_failed(&reason));
    }
    if !ctx.store.is_writer() {
        return Err(Status::unavailable("the leader is still opening the blob store; try again"));
    }

    checks::check_locally(ctx, &target).await?;
    // Of two concurrent requests, only one starts the migration.
    if migration.begin(target.to_string()) {
        drop(task::spawn("move-blobs", copying::run_move(ctx.clone(), target)));
    }
    Ok(progress_response(None))
}

fn progress_response(progress: Option<&MigrationProgress>) -> MoveBlobsResponse {
    let CopyProgress { copied_bytes, total_bytes } =
        progress.map(|progress| progress.copied).unwrap_or_default();
    MoveBlobsResponse { copied_bytes, all_bytes: total_bytes, ..Default::default() }
}

fn move_failed(reason: &str) -> Status {
    Status::failed_precondition(format!(
        "failed to move the blobs: {reason}; they remain in place, and repeating the command resumes the move"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestPeer;

    #[tokio::test]
    async fn move_to_an_unusable_location_is_refused() {
        let stage = TestPeer::new().await;
        let ctx = &stage.ctx;
        let inside = format!("{}/below", ctx.store.location());
        for (to, why) in [
            ("gs://bucket", "`gs:` is not supported"),
            ("shared", "not an absolute path"),
            (inside.as_str(), "inside the current blob directory"),
        ] {
            let refused = start_or_poll(ctx, to).await.expect_err(to);
            assert!(refused.message().contains(why), "{refused}");
        }
    }
}
