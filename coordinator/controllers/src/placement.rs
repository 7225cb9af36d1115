//! The placement controller: proposes placements for queued tasks.

pub mod input_sizes;

use std::time::Instant;

use runyard_leader::requeue::Requeue;
use runyard_leader::scheduling::placement::place_queued_tasks;
use runyard_requests::grpc_status::proposal_status;
use tonic::Status;

use crate::context::ControllerContext;

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let now = ctx.replicated.elapsed(&view.state);
    let place = || {
        let started_at = Instant::now();
        let (batches, requeue) = place_queued_tasks(&ctx.soft_state, &view.state, now);
        if requeue != Requeue::Idle {
            ctx.counters.latency.record_scheduler_pass(started_at.elapsed());
        }
        (batches, requeue)
    };

    let (mut batches, mut requeue) = place();
    let unmeasured_inputs = ctx.soft_state.take_unmeasured_inputs();
    if !unmeasured_inputs.is_empty() {
        input_sizes::measure(&ctx, unmeasured_inputs).await;
        // The same view has no further new inputs, however many tasks arrive meanwhile.
        if batches.is_empty() {
            (batches, requeue) = place();
        }
    }

    for commands in batches {
        // Stale placements are rejected individually.
        ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    }
    Ok(requeue)
}
