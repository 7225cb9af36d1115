//! Who has stored all that his quota gives him. What runs may store its results all the same, so somebody is to know.

use std::time::Duration;

use runyard_leader::requeue::Requeue;
use runyard_state::{Command, RecordStorageUsage};
use runyard_types::ByteSize;
use tonic::Status;

use super::context::ControllerContext;
use crate::grpc_status::status;

/// How often it is looked while nothing else changes.
const INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let (mut next, mut notes) = (Requeue::OnChange, Vec::new());
    for (project, quota) in view.state.quotas.iter() {
        let Some(most) = quota.stored else { continue };
        next = Requeue::After(INTERVAL);
        let stored = ByteSize(ctx.store.stored_bytes(project));
        if (stored >= most) != view.state.full.contains(project) {
            notes
                .push(Command::NoteStored(RecordStorageUsage { project: project.clone(), stored }));
        }
    }
    if !notes.is_empty() {
        ctx.replicated.propose_all(notes).await.map_err(status)?;
    }
    Ok(next)
}
