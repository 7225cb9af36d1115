//! The controller that expires captured rows and their versions. It runs whether or not anything is
//! still captured.

use std::time::Duration;

use runyard_leader::requeue::Requeue;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::{Command, ExpireData};
use runyard_support::wall_ms;
use runyard_types::TimestampMs;
use tonic::Status;

use crate::context::ControllerContext;

/// Polling interval when the state does not change.
const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    if view.state.captures.is_empty() {
        return Ok(Requeue::OnChange);
    }

    let elapsed = ctx.replicated.elapsed(&view.state);
    let due = view.state.projects_with_rows_to_expire(TimestampMs(wall_ms()), elapsed);
    let expire = |project| Command::ExpireCaptures(ExpireData { project });
    let commands: Vec<_> = due.into_iter().cloned().map(expire).collect();
    if !commands.is_empty() {
        ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    }
    Ok(Requeue::After(INTERVAL))
}
