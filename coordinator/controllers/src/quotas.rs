//! The quota controller: records when a project reaches or drops below its storage quota. Running
//! work may still store its results, so operators need to be told.

use std::time::Duration;

use runyard_leader::requeue::Requeue;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::{Command, RecordStorageUsage};
use runyard_types::ByteSize;
use tonic::Status;

use crate::context::ControllerContext;

/// Polling interval when the state does not change.
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let mut requeue = Requeue::OnChange;
    let mut commands = Vec::new();
    for (project, quota) in view.state.quotas.iter() {
        let Some(limit) = quota.stored else { continue };
        requeue = Requeue::After(INTERVAL);
        let stored = ByteSize(ctx.store.stored_bytes(project));
        if (stored >= limit) != view.state.at_storage_quota.contains(project) {
            commands
                .push(Command::NoteStored(RecordStorageUsage { project: project.clone(), stored }));
        }
    }

    if !commands.is_empty() {
        ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    }
    Ok(requeue)
}
