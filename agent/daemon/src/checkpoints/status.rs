//! Tells the leader, while a stage runs, why its checkpoints are not being saved.

use std::sync::Arc;

use runyard_blobs::TransferError;
use runyard_proto::agent::CheckpointStatus;
use runyard_support::{error_chain, wall_ms};
use runyard_types::WorkerKey;

use super::CheckpointContext;
use crate::outbox::ReportOutbox;

/// How long a stage may run without writing a checkpoint before the user is warned, in ms.
const NOTHING_WRITTEN_MS: u64 = 15 * 60_000;

/// Puts `status` into the worker's report, if it has changed.
pub(super) fn report(ctx: &CheckpointContext, status: CheckpointStatus) {
    let reported = ctx.outbox.get(&ctx.key).and_then(|report| report.checkpoint_status);
    if reported.unwrap_or_default() != status {
        ctx.outbox.update_soon(&ctx.key, |report| report.checkpoint_status = Some(status));
    }
}

/// Returns the warning for a stage that has written no checkpoint, once it has run for long enough.
/// In a gang, only the first worker is expected to write.
pub(super) fn nothing_written_warning(ctx: &CheckpointContext) -> Option<String> {
    let spec = ctx.spec();
    let started_ms = ctx.outbox.get(&ctx.key)?.started_ms;
    let ran_ms = wall_ms().saturating_sub(started_ms);
    let path = &spec.checkpoints.as_ref()?.path;

    (spec.rank == 0 && started_ms > 0 && ran_ms >= NOTHING_WRITTEN_MS).then(|| {
        format!(
            "no checkpoint has been saved: the stage wrote none to `{path}` in its first {}m; check \
             that it saves to $RUNYARD_CHECKPOINT_DIR",
            NOTHING_WRITTEN_MS / 60_000
        )
    })
}

/// Reports the failures of an upload that is being retried.
#[derive(Debug, Clone)]
pub(super) struct UploadFailureReporter {
    outbox: Arc<ReportOutbox>,
    key: WorkerKey,
    step: String,
}

impl UploadFailureReporter {
    pub(super) fn new(ctx: &CheckpointContext, step: &str) -> Self {
        Self { outbox: ctx.outbox.clone(), key: ctx.key.clone(), step: step.to_owned() }
    }

    pub(super) fn report(&self, error: &TransferError) {
        if matches!(error, TransferError::Remote { .. }) {
            let warning =
                format!("checkpoint `{}` cannot be uploaded: {}", self.step, error_chain(error));
            self.outbox.update_soon(&self.key, |report| {
                report.checkpoint_status.get_or_insert_default().warning = warning;
            });
        }
    }
}
