//! What a stage leaves while it runs, for another attempt to go on from: saved as soon as it is complete, and laid down
//! again before the next attempt starts.

mod directory;
mod pin;
mod restore;
mod save_request;

pub(crate) use directory::CheckpointDir;
pub(crate) use save_request::checkpoint_before_time_limit;

pub(super) use restore::restore;
pub(super) use save_request::{SaveReason, asked, save_and_exit};

use std::sync::Arc;
use std::time::Duration;

use directory::CompletedCheckpoint;
use pin::PinnedCheckpoint;
use runyard_blobs::{RelPath, Uploader};
use runyard_proto::agent::SavedCheckpoint;

use super::publish::until_stored;
use crate::fault::{WorkerFailure, blocking, chain};
use crate::worker::{WorkerContext, WorkerHandle};

/// Between two looks. One costs a few system calls, whatever the checkpoints hold.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Saves a worker's checkpoints, each as soon as it is complete, until the worker has ended.
pub(crate) async fn watch_checkpoints(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    loop {
        // Cancel-safe: a clock and a value.
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = job.ended() => return,
        }
        save_checkpoints(ctx, job).await;
    }
}

/// Saves what is complete and not saved yet. One does so at a time; who comes later waits for the one before.
pub(super) async fn save_checkpoints(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    let keep = job.spec().checkpoints.as_ref().map_or(0, |rule| rule.keep as usize);
    if keep == 0 {
        return;
    }
    let mut place = job.checkpoint_dir.lock().await;
    let mut shelf = match place.take() {
        Some(shelf) => shelf,
        None => match adopt(ctx, job) {
            Some(shelf) => shelf,
            None => return,
        },
    };
    let looked = blocking(move || {
        let ripe = shelf.look();
        Ok((shelf, ripe))
    });
    let (mut shelf, ripe) = match looked.await {
        Ok((shelf, Ok(ripe))) => (shelf, ripe),
        Ok((mut shelf, Err(error))) => {
            // It may stay so for as long as the stage runs.
            if shelf.refuse_all(&error) {
                tracing::warn!(worker = %job.key, %error, "its checkpoints cannot be looked at");
            }
            *place = Some(shelf);
            return;
        }
        Err(fault) => {
            tracing::warn!(worker = %job.key, reason = fault.reason, "its checkpoints cannot be looked at");
            return;
        }
    };
    // A stage that saves faster than the store takes it is not followed through all of them.
    let late = ripe.len().saturating_sub(keep);
    for one in ripe.into_iter().skip(late) {
        match publish(ctx, job, &shelf, &one).await {
            Ok(saved) => {
                shelf.note_saved(&one, saved, keep);
                shelf.remember(&job.folder(&ctx.paths));
                let told = shelf.told();
                ctx.outbox.update_soon(&job.key, |report| report.checkpoints = told);
            }
            // A stage removes its old ones as it likes; the next look finds what has taken its place.
            Err(fault) => {
                tracing::warn!(worker = %job.key, step = one.step, reason = fault.reason, "checkpoint not saved");
                match shelf.is_unchanged(&one) {
                    true => shelf.refuse(&one, &fault.reason),
                    false => shelf.pass_over(&one),
                }
            }
        }
    }
    *place = Some(shelf);
}

/// What is wrong with the checkpoints of a worker that has ended, in words for its user.
pub(super) async fn complaint(job: &WorkerHandle) -> Option<String> {
    job.checkpoint_dir.lock().await.as_ref()?.complaint()
}

/// What an earlier agent knew of the worker's checkpoints. What was completed since is found by its times.
fn adopt(ctx: &WorkerContext, job: &WorkerHandle) -> Option<CheckpointDir> {
    let rule = job.spec().checkpoints.clone()?;
    let path = RelPath::parse(&rule.path).ok()?;
    let work = job.workspace(&ctx.paths).work();
    let shelf = CheckpointDir::adopt(&work, path, &job.folder(&ctx.paths));
    let told = shelf.told();
    if !told.is_empty() {
        ctx.outbox.update_later(&job.key, |report| report.checkpoints = told);
    }
    Some(shelf)
}

async fn publish(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    shelf: &CheckpointDir,
    one: &CompletedCheckpoint,
) -> Result<SavedCheckpoint, WorkerFailure> {
    let name =
        RelPath::parse(&one.step).map_err(|error| WorkerFailure::failure(error.to_string()))?;
    let root = Arc::new(shelf.open().map_err(|error| WorkerFailure::failure(chain(&error)))?);
    let (from, own, step) = (root.clone(), job.folder(&ctx.paths), name.clone());
    let pinned = blocking(move || PinnedCheckpoint::new(&from, &step, &own)).await?;
    let changed = || WorkerFailure::failure("it was replaced or removed");
    if !shelf.is_unchanged(one) {
        return Err(changed());
    }
    let place = pinned.as_ref().map(|pinned| pinned.path().to_owned());
    let what = format!("checkpoint {}", one.step);
    let names = [name];
    let publish = async move |to: Uploader| {
        // What can't be pinned is read where it is. The folder stays open until then, and so can't lead elsewhere.
        let folder = place.unwrap_or_else(|| root.by_descriptor());
        to.publish_paths(&folder, &names).await
    };
    let tree = until_stored(ctx, job, &what, publish).await?;
    if pinned.is_none() && !shelf.is_unchanged(one) {
        return Err(changed());
    }
    let (bytes, sent) = (tree.bytes, tree.uploaded_bytes);
    tracing::info!(worker = %job.key, step = one.step, bytes, sent, "checkpoint saved");
    Ok(SavedCheckpoint {
        step: one.step.clone(),
        root: tree.root.to_string(),
        bytes,
        saved_ms: one.saved_ms,
    })
}
