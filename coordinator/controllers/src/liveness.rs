//! The liveness controller: proposes the consequences of missed heartbeats, drains and maintenance windows.

use std::time::Duration;

use runyard_agents::{ingest, lost_logs};
use runyard_leader::liveness::{
    UNREACHABLE_AFTER_RESET_MS, liveness_commands, prune_reports, unapplied_reports,
};
use runyard_leader::requeue::Requeue;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::State;
use runyard_state::entity::Liveness;
use tonic::Status;

use crate::context::ControllerContext;
use crate::upgrade;

/// Maximum interval between passes. A pass runs sooner if a node's heartbeat deadline comes first.
const POLL_INTERVAL_MS: u64 = 1_000;

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let now = ctx.replicated.elapsed(&view.state);
    let commands = liveness_commands(&ctx.soft_state, &view.state, now);
    if !commands.is_empty() {
        ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    }

    upgrade::send_requests(&ctx, &ctx.replicated.local_view().state);
    for (node, worker) in unapplied_reports(&ctx.soft_state, &view.state) {
        let report = ctx.soft_state.worker_report(&worker).into_iter().collect();
        ingest::ingest_workers(&ctx.report_context(), node, report).await?;
    }
    prune_reports(&ctx.soft_state, &view.state);

    // An attempt is unsettled until its workers are released and their logs are complete.
    let is_idle = view.state.nodes.is_empty() && view.state.unsettled_attempts.is_empty();
    Ok(if is_idle {
        Requeue::OnChange
    } else {
        Requeue::After(time_to_next_deadline(&ctx, &view.state))
    })
}

/// Closes the logs of removed nodes. It has its own loop, because it waits for the blob store.
pub(crate) async fn close_lost_logs(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let is_done = lost_logs::seal_logs_of_removed_nodes(&ctx.report_context(), &view.state).await;
    Ok(if is_done { Requeue::OnChange } else { Requeue::After(crate::RETRY_INTERVAL) })
}

/// Returns the time until the next node's heartbeat deadline, at most `POLL_INTERVAL_MS`.
fn time_to_next_deadline(ctx: &ControllerContext, state: &State) -> Duration {
    let ready_nodes = state.nodes.values().filter(|node| node.liveness == Liveness::Ready);
    let deadlines_ms = ready_nodes.filter_map(|node| {
        // A node whose connection was reset becomes unreachable sooner than a silent one.
        let silence = ctx.soft_state.silence(&node.name)?;
        let reconnect_within_ms = silence
            .disconnected_ms
            .map_or(POLL_INTERVAL_MS, |ms| UNREACHABLE_AFTER_RESET_MS.saturating_sub(ms));
        Some(
            reconnect_within_ms
                .min(ctx.soft_state.timeouts().unreachable_ms().saturating_sub(silence.silent_ms)),
        )
    });
    Duration::from_millis(deadlines_ms.min().unwrap_or(POLL_INTERVAL_MS).min(POLL_INTERVAL_MS))
}
