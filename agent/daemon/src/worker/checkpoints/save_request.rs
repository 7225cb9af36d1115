//! Asking a stage to save a checkpoint and leave, before it is stopped.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::fault::{WorkerFailure, blocking};
use crate::outbox::ReportOutbox;
use crate::state_dir::AgentPaths;
use crate::worker::WorkerHandle;

/// In the worker's own folder: why it was asked. It may end while no agent is there.
const ASKED: &str = "asked";

/// Why a stage was asked to save and leave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SaveReason {
    /// Its place is wanted. However it ended then, it is not done.
    ForItsPlace,
    /// Its time limit is near.
    ByItsLimit,
}

/// Why the stage was asked, if it was; `own` is the worker's own folder.
pub(in crate::worker) fn asked(own: &Path) -> Option<SaveReason> {
    match std::fs::read(own.join(ASKED)).ok()?.as_slice() {
        b"limit" => Some(SaveReason::ByItsLimit),
        _ => Some(SaveReason::ForItsPlace),
    }
}

/// Asks a stage for its place, and waits until it has ended, or the time is over. A stage that knows nothing of the signal
/// is not waited for.
pub(in crate::worker) async fn save_and_exit(
    paths: &AgentPaths,
    job: &Arc<WorkerHandle>,
    timeout: Duration,
) {
    if ask(paths, job, SaveReason::ForItsPlace).await > 0 {
        // Cancel-safe: it observes a value and a clock.
        let _ = tokio::time::timeout(timeout, job.ended()).await;
    }
}

/// Asks a stage to save and leave before its time limit is reached: by its grace, but not in the first half of its time.
pub(crate) async fn checkpoint_before_time_limit(
    paths: &AgentPaths,
    outbox: &ReportOutbox,
    job: &Arc<WorkerHandle>,
) {
    let spec = job.spec();
    let grace_ms = spec.checkpoints.as_ref().map_or(0, |rule| rule.grace_ms);
    let due_ms = spec.timeout_ms - grace_ms.min(spec.timeout_ms / 2);
    let began_ms = outbox.get(&job.key).map_or(0, |report| report.started_ms);
    let ran_ms = match began_ms {
        0 => 0,
        began_ms => runyard_runtime::clock::utc_ms().saturating_sub(began_ms),
    };
    // Cancel-safe: a clock and a value.
    tokio::select! {
        () = tokio::time::sleep(Duration::from_millis(due_ms.saturating_sub(ran_ms))) => {}
        () = job.ended() => return,
    }
    // An earlier agent may have done so.
    if asked(&job.folder(paths)).is_none() {
        ask(paths, job, SaveReason::ByItsLimit).await;
    }
}

/// Answers how many processes were told.
async fn ask(paths: &AgentPaths, job: &Arc<WorkerHandle>, why: SaveReason) -> usize {
    let Some(rule) = job.spec().checkpoints.clone() else { return 0 };
    let (shim, own) = (job.shim(paths), job.folder(paths));
    let told = blocking(move || {
        let Some(shim) = shim.map_err(|error| WorkerFailure::caused(&error))? else { return Ok(0) };
        let word = match why {
            SaveReason::ForItsPlace => "place",
            SaveReason::ByItsLimit => "limit",
        };
        // First, since it may end at once.
        let note = own.join(ASKED);
        fs_err::write(&note, word).map_err(|error| WorkerFailure::error(error.to_string()))?;
        let told = shim.notify(&rule.signal).map_err(|error| WorkerFailure::caused(&error))?;
        if told == 0 {
            let _ = std::fs::remove_file(&note);
        }
        Ok(told)
    });
    match told.await {
        Ok(processes) => {
            tracing::info!(worker = %job.key, ?why, processes, "asked to save a checkpoint and leave");
            processes
        }
        Err(fault) => {
            tracing::warn!(worker = %job.key, reason = fault.reason, "it cannot be asked to save a checkpoint");
            0
        }
    }
}
