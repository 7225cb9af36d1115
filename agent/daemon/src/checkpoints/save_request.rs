//! Asks a stage to save a checkpoint and exit, before it is preempted, evicted or timed out.

use std::path::Path;
use std::time::Duration;

use runyard_support::wall_ms;
use runyard_transport::task::blocking;

use super::CheckpointContext;
use super::CheckpointWatcher;
use crate::fault::WorkerFailure;
use crate::worker_layout;

/// The file in the worker's directory that records why the stage was asked. It is on disk because
/// the stage may exit while no agent is running.
const REASON_FILE: &str = "asked";
/// The file in the worker's directory that records that the stage is being terminated.
const TERMINATING_FILE: &str = "terminating";
/// Interval between checks whether a save in progress has completed.
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reason why a stage was asked to save a checkpoint and exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SaveReason {
    /// The stage is being preempted or evicted. Whatever its exit status, it has not finished its
    /// work.
    Preemption,
    /// The stage is close to its timeout.
    TimeLimit,
}

/// Returns why the stage was asked to save and exit, if it was.
pub(crate) fn requested_save_reason(worker_dir: &Path) -> Option<SaveReason> {
    match std::fs::read(worker_dir.join(REASON_FILE)).ok()?.as_slice() {
        b"limit" => Some(SaveReason::TimeLimit),
        _ => Some(SaveReason::Preemption),
    }
}

/// Records that a stage with checkpoints is about to get SIGTERM. From then on, a file that it has
/// closed is not necessarily complete.
pub(crate) fn record_termination(ctx: &CheckpointContext) {
    if ctx.spec().checkpoints.is_some() {
        // If this fails, the stage's exit status tells the same a moment later.
        let _ = std::fs::write(ctx.worker_dir.join(TERMINATING_FILE), "");
    }
}

/// Returns whether the stage has been told to terminate.
pub(super) fn is_terminating(worker_dir: &Path) -> bool {
    worker_dir.join(TERMINATING_FILE).exists()
}

/// Asks a stage that is being preempted or evicted to save a checkpoint, and waits up to `timeout`
/// for it to exit. A stage that does not handle the signal may only complete a save in progress.
pub(crate) async fn request_save_and_exit(ctx: &CheckpointContext, timeout: Duration) {
    // Inspecting a process that is stuck in the kernel can block, which must not prevent the stop.
    let request = tokio::time::timeout(timeout, request_save(ctx, SaveReason::Preemption));
    let Ok(signalled) = request.await else { return };

    if signalled > 0 {
        // Cancel-safe: a watched value and a timer.
        let _ = tokio::time::timeout(timeout, ctx.wait_until_finished()).await;
    } else if ctx.spec().checkpoints.as_ref().is_some_and(|rule| rule.keep > 0) {
        // With a `keep` of 0, only other workers of the gang save checkpoints.
        // Cancel-safe: it only reads.
        let _ = tokio::time::timeout(timeout, wait_for_save_in_progress(ctx)).await;
    }
}

/// Waits for a gang's worker that is saving before its timeout. The first worker to exit
/// has failed the attempt, but the checkpoint needs the parts of all.
pub(crate) async fn wait_for_last_save(ctx: &CheckpointContext) {
    if ctx.spec().nnodes > 1
        && requested_save_reason(&ctx.worker_dir) == Some(SaveReason::TimeLimit)
    {
        let grace_ms = ctx.spec().checkpoints.as_ref().map_or(0, |rule| rule.grace_ms);
        // Cancel-safe: a watched value and a timer.
        let _ =
            tokio::time::timeout(Duration::from_millis(grace_ms), ctx.wait_until_finished()).await;
    }
}

async fn wait_for_save_in_progress(ctx: &CheckpointContext) {
    let since_ms = wall_ms();
    while !ctx.is_finished() {
        match &*ctx.worker.watcher().lock().await {
            Some(CheckpointWatcher::Folder(folder)) if !folder.is_ready_to_stop(since_ms) => {}
            _ => return,
        }
        tokio::time::sleep(SETTLE_POLL_INTERVAL).await;
    }
}

/// Asks a stage to save a checkpoint and exit one grace period before its timeout, but not within
/// the first half of its allowed time.
pub(crate) async fn checkpoint_before_time_limit(ctx: &CheckpointContext) {
    let spec = ctx.spec();
    let grace_ms = spec.checkpoints.as_ref().map_or(0, |rule| rule.grace_ms);
    let due_ms = spec.timeout_ms - grace_ms.min(spec.timeout_ms / 2);
    let started_ms = ctx.outbox.get(&ctx.key).map_or(0, |report| report.started_ms);
    let ran_ms = match started_ms {
        0 => 0,
        started_ms => wall_ms().saturating_sub(started_ms),
    };

    // Cancel-safe: a timer and a watched value.
    tokio::select! {
        () = tokio::time::sleep(Duration::from_millis(due_ms.saturating_sub(ran_ms))) => {}
        () = ctx.wait_until_finished() => return,
    }

    // An earlier agent process may already have asked.
    if requested_save_reason(&ctx.worker_dir).is_none() {
        request_save(ctx, SaveReason::TimeLimit).await;
    }
}

/// Sends the checkpoint signal and returns the number of processes signalled.
async fn request_save(ctx: &CheckpointContext, reason: SaveReason) -> usize {
    let Some(rule) = ctx.spec().checkpoints.clone() else { return 0 };
    let shim = ctx.worker.open_shim(&ctx.paths);
    let worker_dir = ctx.worker_dir.clone();
    let request_task = blocking(move || {
        let Some(shim) = shim.map_err(|error| WorkerFailure::system_error_from(&error))? else {
            return Ok(0);
        };

        // Another agent version may read these texts. `place` stands for giving up its place.
        let reason_text = match reason {
            SaveReason::Preemption => "place",
            SaveReason::TimeLimit => "limit",
        };
        // Write the file before signalling, since the stage may exit immediately.
        let reason_file = worker_dir.join(REASON_FILE);
        let was_asked = reason_file.exists();
        fs_err::write(&reason_file, reason_text)
            .map_err(|error| WorkerFailure::system_error(error.to_string()))?;
        // Ranks that the agent launched look for this file. Other workers lack its directory, and
        // the write fails.
        let ranks_marker = worker_dir.join(worker_layout::SAVE_REQUESTED_MARKER);
        let _ = std::fs::write(&ranks_marker, "");

        let signalled = shim
            .signal_if_handled(&rule.signal)
            .map_err(|error| WorkerFailure::system_error_from(&error))?;
        if signalled == 0 && !was_asked {
            let _ = std::fs::remove_file(&reason_file);
            let _ = std::fs::remove_file(&ranks_marker);
        }
        Ok(signalled)
    });

    match WorkerFailure::flatten(request_task.await) {
        Ok(processes) => {
            tracing::info!(worker = %ctx.key, why = ?reason, processes, "asked worker to save a checkpoint and exit");
            processes
        }
        Err(fault) => {
            tracing::warn!(worker = %ctx.key, reason = fault.reason, "failed to request a checkpoint");
            0
        }
    }
}
