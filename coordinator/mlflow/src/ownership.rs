//! Decides which runs and logged models a caller may change, and whose files it may download.
//!
//! A stage changes what its own task created, and [continues](continuation) the runs of the stages
//! that it follows. A user adds values to any run, but needs the operator role to delete another
//! user's run or to change its files.

mod continuation;

use runyard_state::entity::Role;
use runyard_support::wall_ms;
use runyard_tracking::{ArtifactOwner, LoggedModel, StageOrigin, TrackedRun, TrackingSnapshot};
use runyard_types::TimestampMs;

use self::continuation::{Continuation, continuation, copy_run};
pub(crate) use self::continuation::{shown_source_run, visible_run_id};
use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowError;

/// How far a change goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// Adds or sets parameters, metrics, tags or the status.
    Values,
    /// Changes the entity's files.
    Content,
    /// Deletes or restores the entity.
    Deletion,
}

/// Returns whether the caller is a stage of the pipeline run in `origin`.
fn is_own_pipeline_run(caller: &MlflowCaller, origin: Option<&StageOrigin>) -> bool {
    caller
        .as_pipeline_stage()
        .zip(origin)
        .is_some_and(|((_, run), origin)| origin.run_uid == run.uid)
}

/// Returns whether the caller is an attempt of the task in `origin`.
fn is_own_task(caller: &MlflowCaller, origin: Option<&StageOrigin>) -> bool {
    let caller_task = caller.as_pipeline_stage().map(|(attempt, _)| &attempt.task);
    is_own_pipeline_run(caller, origin) && caller_task == origin.map(|origin| &origin.attempt.task)
}

/// Checks that the caller may make a change to the run `id`, and returns the ID of the run that takes
/// the change: `id`, or that of a copy.
pub(crate) async fn writable_run_id(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    id: &str,
    kind: ChangeKind,
) -> Result<String, MlflowError> {
    let snapshot = caller.tracking(ctx).snapshot().await?;
    let run = snapshot.run(&visible_run_id(caller, &snapshot, id))?;
    let Some((_, pipeline_run)) = caller.as_pipeline_stage() else {
        return check_user(ctx, caller, run, kind).map(|()| run.id.clone());
    };

    let origin = run.origin.as_ref();
    if is_own_task(caller, origin) {
        return Ok(run.id.clone());
    }
    let continuation = match kind {
        ChangeKind::Deletion => None,
        _ if is_own_pipeline_run(caller, origin) => Some(Continuation::InPlace),
        _ => continuation(&ctx.replicated.local_view().state, pipeline_run, run),
    };
    match continuation {
        Some(Continuation::InPlace) => Ok(run.id.clone()),
        Some(Continuation::InCopy) => copy_run(ctx, caller, pipeline_run, id).await,
        None => Err(foreign_entity_error("run", &run.id, origin)),
    }
}

fn check_user(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    run: &TrackedRun,
    kind: ChangeKind,
) -> Result<(), MlflowError> {
    if kind == ChangeKind::Values || run.user == caller.user_name() {
        return Ok(());
    }

    let action = format!("run {} belongs to {}", run.id, run.user);
    caller.require_role(&ctx.replicated.local_view().state, Role::Operator, &action)
}

/// Checks that the caller may make a change to `model`, which belongs to the user of its source run.
pub(crate) fn check_may_change_model(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    snapshot: &TrackingSnapshot,
    model: &LoggedModel,
    kind: ChangeKind,
) -> Result<(), MlflowError> {
    let source = model.source_run_id.as_ref().and_then(|id| snapshot.run(id).ok());
    let Some((_, pipeline_run)) = caller.as_pipeline_stage() else {
        return source.map_or(Ok(()), |run| check_user(ctx, caller, run, kind));
    };

    // A later stage evaluates and registers the model, and the client then tags it.
    let origin = model.origin.as_ref();
    let follows_creator = || {
        let state = &ctx.replicated.local_view().state;
        is_own_pipeline_run(caller, origin)
            || source.and_then(|run| continuation(state, pipeline_run, run))
                == Some(Continuation::InPlace)
    };
    if is_own_task(caller, origin) || kind == ChangeKind::Values && follows_creator() {
        return Ok(());
    }
    Err(foreign_entity_error("logged model", &model.id, origin))
}

/// Checks that the caller may make a change to the logged model `id`.
pub(crate) async fn check_may_change_model_id(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    id: &str,
    kind: ChangeKind,
) -> Result<(), MlflowError> {
    let snapshot = caller.tracking(ctx).snapshot().await?;
    check_may_change_model(ctx, caller, &snapshot, snapshot.model(id)?, kind)
}

/// Checks that the caller may download the files of `owner`.
///
/// An MLflow token outlasts its login so that a training job can finish, but its user may have left by
/// then. Until the next login it gets only the user's own files, which `log_table` and `evaluate` read back.
pub(crate) async fn check_may_download(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    owner: &ArtifactOwner,
) -> Result<(), MlflowError> {
    let user = caller.user_name();
    let is_logged_out = caller.as_pipeline_stage().is_none()
        && ctx.replicated.local_view().state.is_logged_out(user, TimestampMs(wall_ms()));
    if !is_logged_out {
        return Ok(());
    }

    let snapshot = caller.tracking(ctx).snapshot().await?;
    let run_id = match owner {
        ArtifactOwner::Run(id) => Some(id.as_str()),
        ArtifactOwner::Model(id) => snapshot.model(id)?.source_run_id.as_deref(),
        ArtifactOwner::Tree(_) => None,
    };
    if run_id.is_some_and(|id| snapshot.run(id).is_ok_and(|run| run.user == user)) {
        return Ok(());
    }
    Err(MlflowError::denied(
        "your login has ended, so this token downloads only the files of your own runs; run \
         `runyard login`, and try again with the same token",
    ))
}

fn foreign_entity_error(noun: &str, id: &str, origin: Option<&StageOrigin>) -> MlflowError {
    let creator = origin.map_or("a user".to_owned(), |origin| origin.attempt.task.to_string());
    MlflowError::denied(format!(
        "this stage may not make that change to {noun} {id}, which was created by {creator}; log \
         to a new run instead"
    ))
}
