//! Checkpoint and resume. A checkpoint that a running stage writes is uploaded as soon as it is
//! complete, and restored before the next attempt starts so that the attempt can resume from it.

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

use super::publish::retry_until_stored;
use crate::fault::{WorkerFailure, blocking, chain};
use crate::worker::{WorkerContext, WorkerHandle};

/// Interval between scans for checkpoints. A scan costs a few system calls, regardless of
/// checkpoint size.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Saves each of a worker's checkpoints as soon as it is complete, until the worker ends.
pub(crate) async fn watch_checkpoints(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    loop {
        // Cancel-safe: a timer and a watched value.
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = job.ended() => return,
        }
        save_checkpoints(ctx, job).await;
    }
}

/// Saves the checkpoints that are complete but not yet saved. Concurrent calls for a worker are
/// serialized.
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
            // The error may persist for the whole run, so log it only once.
            if shelf.record_scan_error(&error) {
                tracing::warn!(worker = %job.key, %error, "failed to scan checkpoints");
            }
            *place = Some(shelf);
            return;
        }
        Err(fault) => {
            tracing::warn!(worker = %job.key, reason = fault.reason, "failed to scan checkpoints");
            return;
        }
    };
    // If the stage writes checkpoints faster than they can be uploaded, skip all but the newest
    // `keep`.
    let late = ripe.len().saturating_sub(keep);
    for one in ripe.into_iter().skip(late) {
        match publish(ctx, job, &shelf, &one).await {
            Ok(saved) => {
                shelf.record_saved_checkpoint(&one, saved, keep);
                shelf.remember(&job.folder(&ctx.paths));
                let told = shelf.told();
                ctx.outbox.update_soon(&job.key, |report| report.checkpoints = told);
            }
            // A stage may delete its old checkpoints at any time; the next scan finds any
            // replacement.
            Err(fault) => {
                tracing::warn!(worker = %job.key, step = one.step, reason = fault.reason, "failed to save checkpoint");
                match shelf.is_unchanged(&one) {
                    true => shelf.refuse(&one, &fault.reason),
                    false => shelf.skip_checkpoint(&one),
                }
            }
        }
    }
    *place = Some(shelf);
}

/// Returns a warning for the user about the checkpoints of a worker that has ended, if any.
pub(super) async fn complaint(job: &WorkerHandle) -> Option<String> {
    job.checkpoint_dir.lock().await.as_ref()?.complaint()
}

/// Loads the checkpoint state that an earlier agent process saved. Checkpoints completed since then
/// are found by their timestamps.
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
        // A checkpoint that cannot be pinned is read in place. Its directory stays open during the
        // upload, so the path cannot be redirected.
        let folder = place.unwrap_or_else(|| root.proc_fd_path());
        to.publish_paths(&folder, &names).await
    };
    let tree = retry_until_stored(ctx, job, &what, publish).await?;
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
