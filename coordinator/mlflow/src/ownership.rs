//! Decides which runs and logged models a caller may change.
//!
//! A stage changes only what an attempt of its own task created. A user adds values to any run, but needs the operator role to
//! delete another user's run or to change its files.

use runyard_state::entity::Role;
use runyard_tracking::{LoggedModel, StageOrigin, TrackedRun, TrackingSnapshot};

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowError;

/// How far a change goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    /// Adds or sets parameters, metrics, tags or the status.
    Values,
    /// Deletes or restores the entity, or changes its files.
    Content,
}

/// Returns whether the caller is a stage of the pipeline run in `origin`.
pub(crate) fn is_own_pipeline_run(caller: &MlflowCaller, origin: Option<&StageOrigin>) -> bool {
    caller
        .as_pipeline_stage()
        .zip(origin)
        .is_some_and(|((_, run), origin)| origin.run_uid == run.uid)
}

/// Returns whether the caller is an attempt of the task in `origin`.
pub(crate) fn is_own_task(caller: &MlflowCaller, origin: Option<&StageOrigin>) -> bool {
    let caller_task = caller.as_pipeline_stage().map(|(attempt, _)| &attempt.task);
    is_own_pipeline_run(caller, origin) && caller_task == origin.map(|origin| &origin.attempt.task)
}

/// Checks that the caller may make a change to `run`.
pub(crate) fn check_may_change_run(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    run: &TrackedRun,
    kind: ChangeKind,
) -> Result<(), MlflowError> {
    if caller.as_pipeline_stage().is_some() {
        return check_stage(caller, "run", &run.id, run.origin.as_ref());
    }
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
    if caller.as_pipeline_stage().is_some() {
        // A later stage evaluates and registers the model, and the client then tags it.
        if kind == ChangeKind::Values && is_own_pipeline_run(caller, model.origin.as_ref()) {
            return Ok(());
        }
        return check_stage(caller, "logged model", &model.id, model.origin.as_ref());
    }

    let source = model.source_run_id.as_ref().and_then(|id| snapshot.run(id).ok());
    source.map_or(Ok(()), |run| check_may_change_run(ctx, caller, run, kind))
}

fn check_stage(
    caller: &MlflowCaller,
    noun: &str,
    id: &str,
    origin: Option<&StageOrigin>,
) -> Result<(), MlflowError> {
    if is_own_task(caller, origin) {
        return Ok(());
    }

    let creator = origin.map_or("a user".to_owned(), |origin| origin.attempt.task.to_string());
    Err(MlflowError::denied(format!(
        "a stage may change only what its own task created, and {noun} {id} was created by \
         {creator}; log to a new run instead"
    )))
}

/// Checks that the caller may make a change to the run `id`.
pub(crate) async fn check_may_change_run_by_id(
    ctx: &MlflowContext,
    caller: &MlflowCaller,
    id: &str,
    kind: ChangeKind,
) -> Result<(), MlflowError> {
    let snapshot = caller.tracking(ctx).snapshot().await?;
    check_may_change_run(ctx, caller, snapshot.run(id)?, kind)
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
