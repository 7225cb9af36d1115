//! Authorizes a stage's changes to the registry, and records with its task what it reads and changes.

use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{DraftChange, RegistryUse, Role};
use runyard_state::{Command, RecordRegistryUse, RegistryAction, State};
use runyard_types::{AttemptKey, ModelName};

use crate::caller::MlflowCaller;
use crate::context::MlflowContext;
use crate::error::MlflowError;

/// Returns the caller's attempt, if it is a stage.
pub(super) fn recorded_attempt(caller: &MlflowCaller) -> Option<&AttemptKey> {
    caller.as_pipeline_stage().map(|(attempt, _)| attempt)
}

/// Returns the calling stage's attempt if its changes become drafts, because its run may not promote
/// or because it is a sibling. Only the first seed's model may become a version.
pub(crate) fn drafting_attempt(caller: &MlflowCaller) -> Option<&AttemptKey> {
    let (attempt, run) = caller.as_pipeline_stage()?;
    let is_draft = run.policy.no_promote.is_some() || run.sibling_seed(&attempt.task).is_some();
    is_draft.then_some(attempt)
}

/// Returns what the task of `attempt` has done with the registry so far.
pub(super) fn use_so_far<'a>(state: &'a State, attempt: &AttemptKey) -> Option<&'a RegistryUse> {
    state.tasks.get(&attempt.task)?.result.registry_use()
}

/// Commits `action` of `attempt`. The client must get its answer only afterwards.
pub(super) async fn record(
    ctx: &MlflowContext,
    attempt: &AttemptKey,
    action: RegistryAction,
) -> Result<(), MlflowError> {
    let command = RecordRegistryUse { attempt: attempt.clone(), action };
    let idempotency_key = None;
    let command = Command::RecordRegistryUse(Box::new(command));
    propose_idempotent(&ctx.replicated, idempotency_key, command).await?;
    Ok(())
}

pub(super) async fn record_draft(
    ctx: &MlflowContext,
    attempt: &AttemptKey,
    model: &ModelName,
    change: DraftChange,
) -> Result<(), MlflowError> {
    record(ctx, attempt, RegistryAction::Draft(model.clone(), change)).await
}

/// Records that the caller changes `model`, if it is a stage that has not done so before.
pub(super) async fn record_change(
    ctx: &MlflowContext,
    state: &State,
    caller: &MlflowCaller,
    model: &ModelName,
) -> Result<(), MlflowError> {
    let Some(attempt) = recorded_attempt(caller) else { return Ok(()) };
    if use_so_far(state, attempt).is_some_and(|so_far| so_far.changed_models.contains(model)) {
        return Ok(());
    }
    record(ctx, attempt, RegistryAction::Change(model.clone(), None)).await
}

/// Checks that a stage's run may change the registry, and that its owner has `role`. A user's role
/// is in the call's policy.
pub(super) fn authorize(
    state: &State,
    caller: &MlflowCaller,
    role: Role,
) -> Result<(), MlflowError> {
    let Some((_, run)) = caller.as_pipeline_stage() else { return Ok(()) };
    state.check_may_change_registry(run, role).map_err(MlflowError::denied)
}

/// Authorizes and records a change to `model` that takes the submitter role.
pub(super) async fn begin_change(
    ctx: &MlflowContext,
    state: &State,
    caller: &MlflowCaller,
    model: &ModelName,
) -> Result<(), MlflowError> {
    authorize(state, caller, Role::Submitter)?;
    record_change(ctx, state, caller, model).await
}
