//! The deployment controller: proposes the steps that [`runyard_leader::deploy()`] decides.

use std::time::Duration;

use runyard_blobs::RelPath;
use runyard_leader::deploy::deployment_commands;
use runyard_leader::requeue::Requeue;
use runyard_replication::ProposalError;
use runyard_state::entity::Run;
use runyard_types::Digest;
use tonic::Status;

use crate::context::ControllerContext;

/// Maximum size of a warm-up file.
const WARM_UP_BYTES_MAX: u64 = 256 << 10;

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let view = ctx.replicated.local_view();
    let now = ctx.replicated.elapsed(&view.state);
    let read_file = |run: &Run, root, path: &str| read_warm_up_file(&ctx, run, root, path);
    // A read that would wait for a bucket continues in the background, for a later pass.
    let (commands, due_in_ms) = ctx.store.without_waiting(|| {
        deployment_commands(&ctx.soft_state, &view.state, now, &read_file, &*ctx.store)
    });

    for command in commands {
        // Propose commands one at a time. A rejection just means that the decision was stale.
        if let Err(ProposalError::Refused(refusal)) = ctx.replicated.propose(command).await {
            tracing::debug!(%refusal, "deployment step rejected");
        }
    }

    Ok(due_in_ms
        .map_or(Requeue::OnChange, |ms| Requeue::After(Duration::from_millis(ms.clamp(10, 1_000)))))
}

pub(crate) fn read_warm_up_file(
    ctx: &ControllerContext,
    run: &Run,
    root: Digest,
    path: &str,
) -> Result<String, String> {
    let source = ctx.store.chunk_source(&run.project);
    let rel_path = RelPath::parse(path).map_err(|error| format!("warm-up: {error}"))?;
    let tree = ctx.store.tree(&run.project, root).map_err(|error| format!("warm-up: {error}"))?;
    let bytes = tree
        .read(&source, &rel_path, WARM_UP_BYTES_MAX)
        .map_err(|error| format!("warm-up: failed to read {path}: {error}"))?
        .ok_or_else(|| format!("warm-up: {path} not found in the code snapshot"))?;
    String::from_utf8(bytes).map_err(|_| format!("warm-up: {path} is not UTF-8"))
}
