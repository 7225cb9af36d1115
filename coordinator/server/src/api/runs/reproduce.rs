//! Submits the run that makes a registered version again.

use std::sync::Arc;

use runyard_leader::reproduction::reproducing_run;
use runyard_proto::v1::ReproduceResponse;
use runyard_requests::admission::storage_quota;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{task_failed, unexpected_reply};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Ancestor;
use runyard_state::{Command, CommandReply, IdempotencyKey, SubmitRun};
use runyard_transport::task::blocking;
use runyard_types::{Digest, TaskKey, Uid};
use tonic::Status;

use super::resubmit::{check_still_stored, full_submission};
use crate::context::ServerContext;

/// Starts a run that reproduces `version`, which the task `producer` produced.
pub(crate) async fn reproduce(
    ctx: &ServerContext,
    principal: Principal,
    producer: &TaskKey,
    version: Ancestor,
) -> Result<ReproduceResponse, Status> {
    let project = &producer.project;
    let version_name = version.to_string();
    let refusal_for = |reason: String| {
        Status::failed_precondition(format!("cannot reproduce {version_name}: {reason}"))
    };

    let producer = &original_task(ctx, producer).await?;
    let original_run = producer.run().map(ToString::to_string).unwrap_or_default();
    let view = ctx.with_archived(project.as_str(), &original_run).await?.replicated.local_view();
    let run_and_task = producer
        .run()
        .and_then(|run| view.state.run(project, run))
        .zip(view.state.tasks.get(producer));
    let (run, task) = run_and_task
        .ok_or_else(|| refusal_for(format!("its run {original_run} has been deleted")))?;
    let new_run = Arc::new(reproducing_run(&view.state, run, task, version).map_err(refusal_for)?);

    storage_quota::check_storage_quota(&ctx.replicated, &ctx.store, project)?;
    let _collection_guard = ctx.store.guard_against_collection();
    let check = blocking({
        let ctx = ctx.clone();
        let new_run = Arc::clone(&new_run);
        move || check_still_stored(&ctx, &new_run)
    });
    check.await.map_err(task_failed("read the run"))??;

    let idempotency = IdempotencyKey {
        principal: principal.name,
        key: Uid(ulid::Ulid::generate()),
        request: Digest::of(version_name.as_bytes()),
    };
    let (no_cache, priority) = (true, 0);
    let command =
        full_submission(&new_run).into_command(idempotency, Default::default(), no_cache, priority);
    let command = Command::SubmitRun(Box::new(SubmitRun { git: new_run.git.clone(), ..command }));
    let run = match propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await? {
        CommandReply::Run { name, .. } => name.to_string(),
        reply => return Err(unexpected_reply("submit the run", &reply)),
    };

    let stages = new_run
        .pipeline
        .user_stages()
        .filter(|stage| new_run.policy.reused_stage(&stage.name).is_none());
    let stages = stages.map(|stage| stage.name.to_string()).collect();
    Ok(ReproduceResponse { run, version: version_name, original_run, stages })
}

/// Returns the task whose result `task` reused, or else `task`.
async fn original_task(ctx: &ServerContext, task: &TaskKey) -> Result<TaskKey, Status> {
    let Some(name) = task.run() else { return Ok(task.clone()) };
    let ctx = ctx.with_archived(task.project.as_str(), &name.to_string()).await?;
    let view = ctx.replicated.local_view();
    let reuse = view.state.run(&task.project, name).and_then(|run| run.reuse_of(task));
    Ok(reuse.map_or(task, |(_, original)| original).clone())
}
