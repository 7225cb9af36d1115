//! Checkpoint and resume. A checkpoint that a running stage writes is uploaded as soon as it is
//! complete, and restored before the next attempt starts so that the attempt can resume from it.
//!
//! Under version 1 of the pipeline file, a checkpoint is one entry of the checkpoint directory
//! ([`directory`]). From version 2 on, it is a snapshot of the whole directory ([`folder`]).

mod directory;
mod folder;
mod pin;
mod restore;
mod save_request;
mod status;

pub(crate) use save_request::checkpoint_before_time_limit;

pub(super) use restore::restore;
pub(super) use save_request::{SaveReason, asked, note_termination, save_and_exit};

use std::sync::Arc;
use std::time::Duration;

use directory::{CheckpointDir, CompletedCheckpoint};
use folder::FolderWatcher;
use pin::PinnedCheckpoint;
use runyard_blobs::{RelPath, Uploader};
use runyard_proto::agent::{CheckpointStatus, SavedCheckpoint, WorkerSpec};

use super::publish::retry_until_stored;
use crate::fault::{WorkerFailure, blocking, chain};
use crate::worker::{WorkerContext, WorkerHandle};

/// Interval between scans for checkpoints. A scan costs a few system calls, regardless of
/// checkpoint size.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the agent knows about a worker's checkpoint directory.
#[derive(Debug)]
pub(crate) enum CheckpointWatcher {
    Entries(Box<CheckpointDir>),
    Folder(Box<FolderWatcher>),
}

/// Returns whether a worker's checkpoints are snapshots of the whole directory.
fn saves_folder(spec: &WorkerSpec) -> bool {
    spec.pipeline_version >= 2
}

/// Saves each of a worker's checkpoints as soon as it is complete, until the worker ends.
pub(crate) async fn watch_checkpoints(ctx: &Arc<WorkerContext>, job: &Arc<WorkerHandle>) {
    loop {
        let pause = match &*job.checkpoint_dir.lock().await {
            Some(CheckpointWatcher::Folder(folder)) => folder.pause(),
            _ => POLL_INTERVAL,
        };
        // Cancel-safe: a timer and a watched value.
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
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
    *place = match place.take().or_else(|| adopt(ctx, job)) {
        Some(CheckpointWatcher::Entries(shelf)) => {
            let shelf = Box::pin(save_entries(ctx, job, shelf, keep)).await;
            if let Some(shelf) = &shelf {
                let empty =
                    || status::nothing_written(ctx, job).filter(|_| shelf.told().is_empty());
                let warning = shelf.warning().or_else(empty).unwrap_or_default();
                status::report(ctx, job, CheckpointStatus { warning, ..Default::default() });
            }
            shelf.map(CheckpointWatcher::Entries)
        }
        Some(CheckpointWatcher::Folder(mut folder)) => {
            Box::pin(folder.save(ctx, job)).await;
            Some(CheckpointWatcher::Folder(folder))
        }
        None => None,
    };
}

/// Saves the complete entries of a checkpoint directory. Returns its state, unless a scan panicked.
async fn save_entries(
    ctx: &Arc<WorkerContext>,
    job: &Arc<WorkerHandle>,
    mut shelf: Box<CheckpointDir>,
    keep: usize,
) -> Option<Box<CheckpointDir>> {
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
            return Some(shelf);
        }
        Err(fault) => {
            tracing::warn!(worker = %job.key, reason = fault.reason, "failed to scan checkpoints");
            return None;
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
    Some(shelf)
}

/// Returns a warning for the user about the checkpoints of a worker that has ended, if any.
pub(super) async fn complaint(job: &WorkerHandle) -> Option<String> {
    match job.checkpoint_dir.lock().await.as_ref()? {
        CheckpointWatcher::Entries(shelf) => shelf.complaint(),
        CheckpointWatcher::Folder(folder) => folder.complaint(),
    }
}

/// Loads the checkpoint state that an earlier agent process saved. Checkpoints completed since then
/// are found by their timestamps.
fn adopt(ctx: &WorkerContext, job: &WorkerHandle) -> Option<CheckpointWatcher> {
    let rule = job.spec().checkpoints.clone()?;
    let path = RelPath::parse(&rule.path).ok()?;
    if saves_folder(&job.spec()) {
        return Some(CheckpointWatcher::Folder(Box::new(FolderWatcher::adopt(ctx, job, path))));
    }
    let work = job.workspace(&ctx.paths).work();
    let shelf = CheckpointDir::adopt(&work, path, &job.folder(&ctx.paths));
    let told = shelf.told();
    if !told.is_empty() {
        ctx.outbox.update_later(&job.key, |report| report.checkpoints = told);
    }
    Some(CheckpointWatcher::Entries(Box::new(shelf)))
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
    let listing = pinned.as_ref().map(|(_, listing)| listing.clone());
    let warning = status::UploadWarning::new(ctx, job, &one.step);
    let what = format!("checkpoint {}", one.step);
    let names = [name];
    let publish = async move |to: Uploader| {
        // A checkpoint that cannot be pinned is read in place. Its directory stays open during the
        // upload, so the path cannot be redirected.
        let published = match listing {
            Some(listing) => to.publish(listing).await,
            None => to.publish_paths(&root.proc_fd_path(), &names).await,
        };
        published.inspect_err(|error| warning.report(error))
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
