//! Turns a request to promote, pause or resume a rollout into a command.

use runyard_proto::v1::ControlRolloutRequest;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::names;
use runyard_requests::proposals::{already_applied, propose_idempotent};
use runyard_state::entity::Role;
use runyard_state::{Command, ControlRollout, RolloutAction};
use tonic::Status;

use crate::context::ServerContext;

const REASON_BYTES_MAX: usize = 1_000;

pub(super) async fn control(
    ctx: &ServerContext,
    principal: Principal,
    request: &ControlRolloutRequest,
) -> Result<(), Status> {
    let project = names::parse_project(&request.project)?;
    let deployment = names::parse_deployment(&request.deployment)?;
    let action = match request.action.as_str() {
        "promote" => RolloutAction::Promote,
        "promote-full" => RolloutAction::PromoteFully,
        "pause" => RolloutAction::Pause,
        "resume" => RolloutAction::Resume,
        _ => {
            let message = "unknown action; use promote, promote-full, pause or resume";
            return Err(Status::invalid_argument(message));
        }
    };
    if request.reason.len() > REASON_BYTES_MAX {
        let message = format!("the reason is too long; the limit is {REASON_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(message));
    }

    if already_applied(&ctx.replicated, principal.idempotency_key).await? {
        return Ok(());
    }

    // The command checks the role again, but cannot answer `PermissionDenied`.
    let role = principal.grants.role_in(Some(&project)).unwrap_or(Role::Viewer);
    let state = &ctx.replicated.local_view().state;
    let required_role = state.deployment(&project, &deployment).and_then(|current| {
        let role_to_follow_alias = || Some(state.awaited_follow_request(current)?.role.into());
        current
            .rolling_revision()
            .map(|rolling| rolling.role_for(action))
            .or_else(role_to_follow_alias)
    });
    if let Some(required_role) = required_role.filter(|required_role| role < *required_role) {
        return Err(Status::permission_denied(format!(
            "changing the rollout of {deployment} now needs the {} role in project {project}, and {} has the {} role",
            required_role.as_str(),
            principal.name,
            role.as_str()
        )));
    }

    // In the request, 0 means that no particular revision or version is expected, and steps count
    // from 1.
    let command = ControlRollout {
        project,
        deployment,
        action,
        expected_revision_and_step: (request.revision != 0)
            .then(|| (request.revision, request.step.saturating_sub(1))),
        expected_version: (request.model_version != 0).then_some(request.model_version),
        principal: principal.name,
        role,
        reason: request.reason.clone(),
    };
    propose_idempotent(
        &ctx.replicated,
        principal.idempotency_key,
        Command::ControlRollout(command),
    )
    .await?;
    Ok(())
}
