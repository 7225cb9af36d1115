//! Submits the run that makes a registered version again.

use std::sync::Arc;

use runyard_leader::reproduction::reproducing_run;
use runyard_proto::v1::ReproduceResponse;
use runyard_state::entity::Ancestor;
use runyard_state::{Command, CommandReply, IdempotencyKey, SubmitRun};
use runyard_types::{Digest, TaskKey, Uid};
use tonic::Status;

use super::resubmit::{check_still_stored, whole};
use crate::admission::storage_quota;
use crate::auth::authentication::Principal;
use crate::context::ServerContext;
use crate::grpc_status::{refused, task_failed, unexpected_reply};
use crate::proposals::propose_idempotent;

/// Starts a run that reproduces `version`, which the task `maker` produced.
pub(crate) async fn reproduce(
    ctx: &ServerContext,
    principal: Principal,
    maker: &TaskKey,
    version: Ancestor,
) -> Result<ReproduceResponse, Status> {
    let (project, shown) = (&maker.project, version.to_string());
    let cannot =
        |why: String| Status::failed_precondition(format!("cannot reproduce {shown}: {why}"));
    let original_run = maker.run().map(ToString::to_string).unwrap_or_default();
    let view = ctx.with_archived(project.as_str(), &original_run).await?.replicated.local_view();
    let found =
        maker.run().and_then(|run| view.state.run(project, run)).zip(view.state.tasks.get(maker));
    let (run, task) =
        found.ok_or_else(|| cannot(format!("its run {original_run} has been deleted")))?;
    let again = Arc::new(reproducing_run(&view.state, run, task, version).map_err(cannot)?);

    storage_quota::check_stored(&ctx.replicated, &ctx.store, project)?;
    let _guard = ctx.store.guard();
    let (worker, checked) = (ctx.clone(), Arc::clone(&again));
    let stored = tokio::task::spawn_blocking(move || check_still_stored(&worker, &checked));
    stored.await.map_err(task_failed("read the run"))??;

    let idempotency = IdempotencyKey {
        principal: principal.name,
        key: Uid(ulid::Ulid::generate()),
        request: Digest::of(shown.as_bytes()),
    };
    let command = whole(&again).into_command(idempotency, Default::default(), true, 0);
    let command = Command::SubmitRun(Box::new(SubmitRun { git: again.git.clone(), ..command }));
    view.state.admits(&command).map_err(|refusal| refused(&refusal))?;
    let run = match propose_idempotent(&ctx.replicated, principal.key, command).await? {
        CommandReply::Run { name, .. } => name.to_string(),
        reply => return Err(unexpected_reply("submit the run", &reply)),
    };
    let stages = again.pipeline.stages.iter().filter(|stage| stage.preparation.is_none());
    let stages = stages.map(|stage| stage.name.to_string()).collect();
    Ok(ReproduceResponse { run, version: shown, original_run, stages })
}
