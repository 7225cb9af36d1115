//! Handles `--reuse`: gives a submission the results of an earlier run.

use std::sync::Arc;

use runyard_leader::reuse::plan_reuse;
use runyard_requests::grpc_status;
use runyard_state::State;
use runyard_state::entity::Run;
use tonic::Status;

use super::submit::ValidatedSubmission;
use crate::context::ServerContext;

/// Makes `submission` take its upstream stages from `earlier`, which `state` includes, instead of the
/// cache. The caller must hold the store's collection guard until the run is committed. Blocks.
pub(super) fn reuse_results(
    ctx: &ServerContext,
    state: &State,
    earlier: &Run,
    submission: &mut ValidatedSubmission,
) -> Result<(), Status> {
    let stages = std::mem::take(&mut submission.cached_upstream);
    let mut run = submission.as_successor_of(earlier);
    let has_tree =
        |root| ctx.store.has_tree(&earlier.project, root).map_err(grpc_status::store_status);
    let warnings = grpc_status::with_available_store(|| {
        plan_reuse(&*ctx.store, (state, earlier), &mut run, &stages, &has_tree)
    })??;

    submission.warnings.extend(warnings);
    submission
        .notes
        .extend(stages.iter().map(|it| format!("{it} is reused from {}", earlier.name)));
    submission.pipeline = Arc::unwrap_or_clone(run.pipeline);
    (submission.params, submission.policy) = (run.params, run.policy);
    Ok(())
}
