//! The capture controller: has agents turn pending segments into versions, and leave out expired rows.
//!
//! [`commit`] is the only writer of captured datasets, also for a user's labels. The state refuses a
//! version whose basis has changed, so one that a former leader still proposes is harmless.

mod dispatch;
mod label_delivery;
mod next_version;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use runyard_capture::JoinReport;
pub use runyard_capture_job::SKIP_REASONS as JOB_SKIP_REASONS;
use runyard_leader::requeue::Requeue;
use runyard_replication::{ProposalError, StateView};
use runyard_requests::grpc_status::{proposal_status, unexpected_reply};
use runyard_state::entity::{Capture, Dataset};
use runyard_state::{Command, CommandError, CommandReply, State};
use runyard_support::wall_ms;
use runyard_types::{DurationMs, TimestampMs};
use tonic::Status;

pub use self::dispatch::missing_agent;
pub use self::next_version::LabelTable;
use self::next_version::{BATCH_BYTES_MAX, Findings, VersionBasis, batch, next_version};
use crate::capture_writer::CaptureKey;
use crate::context::ControllerContext;
use crate::{RETRY_INTERVAL, slow_steps};

/// How often a version is made again because the settings or the dataset changed meanwhile.
const CONFLICTS_MAX: u32 = 3;
/// Number of [slots](slow_steps::run) for versions.
const VERSION_SLOTS: usize = 1;

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let ctx = &ctx;
    let due = move |state: &State| {
        let mut due = due_captures(ctx, state);
        ctx.capture_writer.retain_failures(&due);
        due.retain(|key| !ctx.capture_writer.has_just_failed(key));
        due
    };
    let step = move |_: Arc<StateView>, key: CaptureKey| async move {
        let no_labels = None;
        let failure = Box::pin(commit(ctx, &key, no_labels)).await.err();
        if let Some(error) = &failure {
            tracing::warn!(dataset = %key.1, %error, "failed to add captured rows; will retry");
        }
        ctx.capture_writer.set_failure(&key, failure.map(|error| error.message().to_owned()));
        Requeue::OnChange
    };
    slow_steps::run(&ctx.replicated, VERSION_SLOTS, due, step).await;

    let view = ctx.replicated.local_view();
    let mut captures = view.state.captures.values();
    let has_timers = captures.any(|it| !it.pending.is_empty() || it.waiting_labels.is_some());
    Ok(if has_timers || !due_captures(ctx, &view.state).is_empty() {
        Requeue::After(RETRY_INTERVAL)
    } else {
        Requeue::OnChange
    })
}

fn due_captures(ctx: &ControllerContext, state: &State) -> Vec<CaptureKey> {
    let (elapsed, now) = (ctx.replicated.elapsed(state), TimestampMs(wall_ms()));
    let due = state.captures.iter().filter(|(_, capture)| is_due(state, capture, elapsed, now));
    due.map(|(key, _)| key.clone()).collect()
}

/// Returns whether a period has ended, much is pending, or rows or waiting labels have expired.
fn is_due(state: &State, capture: &Capture, elapsed: DurationMs, now: TimestampMs) -> bool {
    let period = if capture.is_recording { capture.settings.every.0 } else { 0 };
    let latest = state.dataset(&capture.project, &capture.settings.to).and_then(Dataset::latest);
    let first_file_end = latest.and_then(|latest| latest.captured?.current.first_file_end);

    capture.pending.first().is_some_and(|it| elapsed.0.saturating_sub(it.received_at.0) >= period)
        || capture.pending.len() >= Capture::PENDING_SEGMENTS_MAX / 2
        || capture.pending_bytes() >= BATCH_BYTES_MAX
        || capture.has_pending_table()
        || first_file_end.is_some_and(|end| end < capture.expired_before)
        || capture.waiting_labels.is_some_and(|waiting| waiting.until < now)
}

/// Turns the pending segments into rows, and then joins `labels` with all rows. Returns the number
/// of the latest version, and the outcome of that join.
///
/// # Cancel safety
/// The labels are either all committed, or none.
pub async fn commit(
    ctx: &ControllerContext,
    key: &CaptureKey,
    labels: Option<Arc<LabelTable>>,
) -> Result<(u64, Option<JoinReport>), Status> {
    let _turn = ctx.capture_writer.take_turn(&key.0).await;
    // Protects the new files from garbage collection until the state refers to them.
    let _guard = ctx.store.guard_against_collection();
    // The segments that precede the labels. Later ones must not delay them for ever.
    let mut segments_left = usize::MAX;
    let mut conflicts = 0;

    loop {
        let basis = read_basis(ctx, key).await?;
        segments_left = segments_left.min(basis.capture.pending.len());
        let batch_len = batch(&basis.capture).len();
        let is_last = batch_len >= segments_left;

        let labels = labels.clone().filter(|_| is_last);
        let (command, Findings { report, warnings }) =
            Box::pin(next_version(ctx, &basis, labels)).await?;
        ctx.capture_writer.update_warnings(key, warnings);

        match ctx.replicated.propose(Command::CommitCapture(Box::new(command))).await {
            Ok(CommandReply::Version(latest)) if is_last => return Ok((latest, report)),
            Ok(CommandReply::Version(_)) => segments_left -= batch_len,
            Ok(reply) => return Err(unexpected_reply("add the version", &reply)),
            Err(ProposalError::Refused(CommandError::Conflict { .. }))
                if conflicts < CONFLICTS_MAX =>
            {
                conflicts += 1;
            }
            Err(error) => return Err(proposal_status(error)),
        }
    }
}

async fn read_basis(
    ctx: &ControllerContext,
    (project, dataset): &CaptureKey,
) -> Result<VersionBasis, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let capture = view.state.capture(project, dataset).cloned();

    Ok(VersionBasis {
        capture: capture
            .ok_or_else(|| Status::not_found(format!("dataset `{dataset}` is not captured")))?,
        latest: view.state.dataset(project, dataset).and_then(Dataset::latest).cloned(),
        elapsed: ctx.replicated.elapsed(&view.state),
        now: TimestampMs(wall_ms()),
    })
}
