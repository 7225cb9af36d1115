//! The placement controller: proposes placements for queued tasks.

use std::time::Instant;

use runyard_leader::requeue::Requeue;
use runyard_leader::scheduling::placement::place_queued_tasks;
use runyard_requests::grpc_status::proposal_status;
use tonic::Status;

use super::context::ControllerContext;

pub(super) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let started_at = Instant::now();
    let (batches, requeue) =
        place_queued_tasks(&ctx.soft_state, &view.state, ctx.replicated.elapsed(&view.state));
    if requeue != Requeue::Idle {
        ctx.counters.latency.record_scheduler_pass(started_at.elapsed());
    }

    for commands in batches {
        // Stale placements are rejected individually.
        ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    }
    Ok(requeue)
}
