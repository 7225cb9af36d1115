//! Observes what a worker reads, for the stage cache.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use runyard_transport::task::blocking;
use runyard_types::{OpenedFiles, TaskReads};

use super::{WorkerContext, WorkerHandle};

/// The observation of one worker, or of its server.
#[derive(Debug, Default)]
pub(super) struct ReadObserver {
    /// Set once the worker has ended.
    result: OnceLock<TaskReads>,
}

/// Returns whether the reads of `part`, a worker or its evaluation server, are observed.
fn is_observed(part: &WorkerHandle) -> bool {
    let spec = part.spec();
    part.is_private_server() || (spec.serve.is_none() && spec.preparation.is_empty())
}

/// Called just before the shim of `part`, a worker or its evaluation server, is launched. Blocks.
pub(super) fn before_start(_ctx: &WorkerContext, part: &WorkerHandle) {
    if !is_observed(part) {}
}

/// Ends the observation of a worker without processes, also of an adopted one. Must come before the
/// agent opens the worker's files. Only the first call counts.
pub(super) async fn after_exit(ctx: &Arc<WorkerContext>, worker: &Arc<WorkerHandle>) {
    if !is_pending(worker) {
        return;
    }
    let (ctx, handle) = (ctx.clone(), worker.clone());
    let reads = blocking(move || collect(&ctx, &handle)).await.unwrap_or_default();
    worker.reads.result.get_or_init(|| reads);
}

/// Returns what a worker and its server have read. Blocks.
fn collect(_ctx: &WorkerContext, worker: &WorkerHandle) -> TaskReads {
    let files = opened_files(worker);
    let server_files = worker.server.as_deref().and_then(opened_files);
    // `files` and `server_files` are exact here. They are folded afterwards.
    TaskReads { files, server_files, ..TaskReads::default() }
}

/// Ends the watch on the snapshot of `part`. Returns `None` if it had none. Blocks.
fn opened_files(_part: &WorkerHandle) -> Option<OpenedFiles> {
    None
}

/// Returns whether [`after_exit`] has yet to run.
pub(super) fn is_pending(worker: &WorkerHandle) -> bool {
    is_observed(worker) && worker.reads.result.get().is_none()
}

/// Returns the reads for the worker's final report.
pub(super) fn to_wire(worker: &WorkerHandle) -> Option<runyard_proto::v1::Reads> {
    worker.reads.result.get().map(Into::into)
}
