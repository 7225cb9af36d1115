//! Checkpoint and resume. A checkpoint that a running stage writes is uploaded as soon as it is
//! complete, and restored before the next attempt starts so that the attempt can resume from it.
//!
//! A checkpoint is a snapshot of the whole checkpoint directory, with the outputs ([`folder`]). In a
//! stored run of pipeline file version 1, it is one entry of that directory ([`directory`]).
//!
//! An entry's `step` is its name in the directory.

mod context;
mod directory;
mod folder;
mod pin;
mod restore;
mod save_request;
mod status;

pub(crate) use context::{CheckpointContext, CheckpointedWorker};
pub(crate) use folder::restored_paths;
pub(crate) use restore::restore;
pub(crate) use save_request::{
    SaveReason, checkpoint_before_time_limit, record_termination, request_save_and_exit,
    requested_save_reason, wait_for_last_save,
};

use std::sync::Arc;
use std::time::Duration;

use directory::{CheckpointDir, CompletedCheckpoint};
use folder::FolderWatcher;
use pin::PinnedCheckpoint;
use runyard_blobs::{RelPath, Uploader};
use runyard_proto::agent::{CheckpointStatus, SavedCheckpoint, WorkerSpec};
use runyard_support::error_chain;
use runyard_transport::task::blocking;

use crate::fault::WorkerFailure;
use crate::stored_pipelines;

/// Interval between scans for checkpoints. A scan costs a few system calls, regardless of
/// checkpoint size.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// What the agent knows about a worker's checkpoint directory.
#[derive(Debug)]
pub(crate) enum CheckpointWatcher {
    /// Each entry of the directory is a checkpoint.
    Entries(Box<CheckpointDir>),
    /// The whole directory is one checkpoint.
    Folder(Box<FolderWatcher>),
}

/// Returns whether a worker's checkpoints are snapshots of the whole directory.
fn saves_folder(spec: &WorkerSpec) -> bool {
    !stored_pipelines::saves_checkpoint_entries(spec)
}

/// Saves each of a worker's checkpoints as soon as it is complete, until the worker ends.
pub(crate) async fn watch_checkpoints(ctx: &Arc<CheckpointContext>) {
    // An adopted worker has no watch for renames yet, and timestamps cannot show a quick one.
    if ctx.worker.watcher().lock().await.is_none() {
        save_checkpoints(ctx).await;
    }

    loop {
        let scan_interval = match &*ctx.worker.watcher().lock().await {
            Some(CheckpointWatcher::Folder(folder)) => folder.scan_interval(),
            _ => POLL_INTERVAL,
        };
        // Cancel-safe: a timer and a watched value.
        tokio::select! {
            () = tokio::time::sleep(scan_interval) => {}
            () = ctx.wait_until_finished() => return,
        }
        save_checkpoints(ctx).await;
    }
}

/// Saves the checkpoints that are complete but not yet saved. Concurrent calls for a worker are
/// serialized.
pub(crate) async fn save_checkpoints(ctx: &Arc<CheckpointContext>) {
    let keep = ctx.spec().checkpoints.as_ref().map_or(0, |rule| rule.keep as usize);
    if keep == 0 {
        return;
    }

    let mut watcher = ctx.worker.watcher().lock().await;
    *watcher = match watcher.take().or_else(|| adopt(ctx)) {
        Some(CheckpointWatcher::Entries(dir)) => {
            let dir = Box::pin(save_entries(ctx, dir, keep)).await;
            if let Some(dir) = &dir {
                let empty_dir_warning = || {
                    if dir.saved_checkpoints().is_empty() {
                        status::nothing_written_warning(ctx)
                    } else {
                        None
                    }
                };
                let warning = dir.current_warning().or_else(empty_dir_warning).unwrap_or_default();
                status::report(ctx, CheckpointStatus { warning, ..Default::default() });
            }
            dir.map(CheckpointWatcher::Entries)
        }
        Some(CheckpointWatcher::Folder(mut folder)) => {
            Box::pin(folder.save(ctx)).await;
            Some(CheckpointWatcher::Folder(folder))
        }
        None => None,
    };
}

/// Saves the complete entries of a checkpoint directory. Returns its state, unless a scan panicked.
async fn save_entries(
    ctx: &Arc<CheckpointContext>,
    mut dir: Box<CheckpointDir>,
    keep: usize,
) -> Option<Box<CheckpointDir>> {
    let scanned = blocking(move || {
        let completed = dir.scan_completed();
        (dir, completed)
    });
    let (mut dir, completed) = match scanned.await.map_err(WorkerFailure::from) {
        Ok((dir, Ok(completed))) => (dir, completed),
        Ok((mut dir, Err(error))) => {
            // The error may persist for the whole run, so log it only once.
            if dir.record_scan_error(&error) {
                tracing::warn!(worker = %ctx.key, %error, "failed to scan checkpoints");
            }
            return Some(dir);
        }
        Err(fault) => {
            tracing::warn!(worker = %ctx.key, reason = fault.reason, "failed to scan checkpoints");
            return None;
        }
    };

    // If the stage writes checkpoints faster than they can be uploaded, skip all but the newest
    // `keep`.
    let skipped = completed.len().saturating_sub(keep);
    for checkpoint in completed.into_iter().skip(skipped) {
        match publish(ctx, &dir, &checkpoint).await {
            Ok(saved) => {
                ctx.report_metrics().await;
                dir.record_saved_checkpoint(&checkpoint, saved, keep);
                dir.persist_index(&ctx.worker_dir);
                let saved_checkpoints = dir.saved_checkpoints();
                ctx.outbox.update_soon(&ctx.key, |report| report.checkpoints = saved_checkpoints);
            }
            // A stage may delete its old checkpoints at any time; the next scan finds any
            // replacement.
            Err(fault) => {
                tracing::warn!(worker = %ctx.key, step = checkpoint.step, reason = fault.reason, "failed to save checkpoint");
                if dir.is_unchanged(&checkpoint) {
                    dir.record_refusal(&checkpoint, &fault.reason);
                } else {
                    dir.skip_checkpoint(&checkpoint);
                }
            }
        }
    }
    Some(dir)
}

/// Returns a warning for the user about the checkpoints of a worker that has ended, if any.
pub(crate) async fn final_warning(ctx: &CheckpointContext) -> Option<String> {
    match ctx.worker.watcher().lock().await.as_ref()? {
        CheckpointWatcher::Entries(dir) => dir.final_warning(),
        CheckpointWatcher::Folder(folder) => folder.final_warning(),
    }
}

/// Loads the checkpoint state that an earlier agent process saved. Checkpoints completed since then
/// are found by their timestamps.
fn adopt(ctx: &CheckpointContext) -> Option<CheckpointWatcher> {
    let rule = ctx.spec().checkpoints.clone()?;
    let path = RelPath::parse(&rule.path).ok()?;
    if saves_folder(&ctx.spec()) {
        return Some(CheckpointWatcher::Folder(Box::new(FolderWatcher::adopt(ctx, path))));
    }

    let dir = CheckpointDir::adopt(&ctx.work_dir, path, &ctx.worker_dir);
    let saved_checkpoints = dir.saved_checkpoints();
    if !saved_checkpoints.is_empty() {
        ctx.outbox.update_later(&ctx.key, |report| report.checkpoints = saved_checkpoints);
    }
    Some(CheckpointWatcher::Entries(Box::new(dir)))
}

async fn publish(
    ctx: &Arc<CheckpointContext>,
    dir: &CheckpointDir,
    checkpoint: &CompletedCheckpoint,
) -> Result<SavedCheckpoint, WorkerFailure> {
    let name = RelPath::parse(&checkpoint.step)
        .map_err(|error| WorkerFailure::user_failure(error.to_string()))?;
    let root =
        Arc::new(dir.open().map_err(|error| WorkerFailure::user_failure(error_chain(&error)))?);
    let source = root.clone();
    let worker_dir = ctx.worker_dir.clone();
    let step = name.clone();
    let pinned = blocking(move || PinnedCheckpoint::new(&source, &step, &worker_dir)).await??;
    let changed = || WorkerFailure::user_failure("it was replaced or removed");
    if !dir.is_unchanged(checkpoint) {
        return Err(changed());
    }

    let listing = pinned.as_ref().map(|(_, listing)| listing.clone());
    let upload_warning = status::UploadFailureReporter::new(ctx, &checkpoint.step);
    let label = format!("checkpoint {}", checkpoint.step);
    let names = [name];
    let publish = async move |uploader: Uploader| {
        // A checkpoint that cannot be pinned with hard links is read in place. Its directory stays
        // open during the upload, so the path cannot be redirected.
        let published = match listing {
            Some(listing) => uploader.publish(listing).await,
            None => uploader.publish_paths(&root.proc_fd_path(), &names).await,
        };
        published.inspect_err(|error| upload_warning.report(error))
    };
    let tree = ctx.blobs.retry_until_stored_and_cache(&label, publish).await?;
    if pinned.is_none() && !dir.is_unchanged(checkpoint) {
        return Err(changed());
    }

    let (bytes, sent) = (tree.bytes, tree.uploaded_bytes);
    tracing::info!(worker = %ctx.key, step = checkpoint.step, bytes, sent, "checkpoint saved");
    Ok(SavedCheckpoint {
        step: checkpoint.step.clone(),
        root: tree.root.to_string(),
        bytes,
        saved_ms: checkpoint.saved_ms,
    })
}
