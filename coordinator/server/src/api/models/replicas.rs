//! Turns a request to scale or restart a deployment into a command.

use runyard_leader::deploy::warnings::{restart_warning, scale_warning};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::{Command, ControlDeployment, DeploymentAction};
use tonic::Status;

use crate::context::ServerContext;

/// Proposes the action, and returns a warning if there is too little capacity for it.
pub(super) async fn control(
    ctx: &ServerContext,
    principal: Principal,
    project: &str,
    name: &str,
    action: DeploymentAction,
) -> Result<Option<String>, Status> {
    let project = names::parse_project(project)?;
    let name = names::parse_deployment(name)?;
    let command = Command::ControlDeployment(ControlDeployment {
        project: project.clone(),
        deployment: name.clone(),
        action,
        principal: principal.name,
    });
    let proposal = propose_idempotent(&ctx.replicated, principal.idempotency_key, command);
    let view = || ctx.replicated.local_view();

    match action {
        DeploymentAction::Scale(_) => {
            proposal.await?;
            Ok(scale_warning(&ctx.soft_state, &view().state, &project, &name))
        }
        DeploymentAction::Restart => {
            // Afterwards, a replica that has already stopped would look like spare capacity.
            let warning = restart_warning(&ctx.soft_state, &view().state, &project, &name);
            proposal.await?;
            Ok(warning)
        }
    }
}
