//! The `DecideStage` RPC: approves or rejects a stage that waits for its `approval:`.

use runyard_history::stage_approval::approval_view;
use runyard_proto::v1::{DecideStageRequest, StageApproval};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::auth::authorization::require_project_role;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Run;
use runyard_state::{Command, DecideStage};
use runyard_types::StageName;
use tonic::Status;

use crate::context::ServerContext;

pub(super) async fn decide(
    ctx: &ServerContext,
    principal: Principal,
    run: &Run,
    request: DecideStageRequest,
) -> Result<StageApproval, Status> {
    let stage = StageName::new(&request.stage)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    let key = format!("{}/{stage}", run.name);
    let definition = run
        .pipeline
        .stage(stage.as_str())
        .ok_or_else(|| Status::not_found(format!("stage `{key}` not found")))?;

    let role = run
        .approver_role(definition)
        .ok_or_else(|| Status::failed_precondition(format!("stage {key} has no `approval:`")))?;
    require_project_role(&ctx.replicated.local_view().state, &principal, &run.project, role.into())
        .map_err(|status| {
            let requirement = match definition.approval {
                Some(declared_role) if declared_role == role => {
                    format!("has `approval: {}`", role.as_str())
                }
                _ => format!("waits for the {} role", role.as_str()),
            };
            Status::new(status.code(), format!("stage {key} {requirement}: {}", status.message()))
        })?;

    let decision = DecideStage {
        project: run.project.clone(),
        run: run.name.clone(),
        stage: stage.clone(),
        approve: request.approve,
        principal: principal.name,
        reason: request.reason,
    };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::DecideStage(decision))
        .await?;

    // The decision may have ended the run, which can then be archived at any moment.
    let view =
        ctx.with_archived(&request.project, &run.name.to_string()).await?.replicated.local_view();
    let approval =
        view.state.run(&run.project, &run.name).and_then(|run| approval_view(run, &stage));
    approval.ok_or_else(|| Status::not_found(format!("run {} was deleted", run.name)))
}
