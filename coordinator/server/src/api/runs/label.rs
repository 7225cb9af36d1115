//! Changes a run's title and tags.

use runyard_proto::v1::{LabelRunRequest, LabelRunResponse};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{proposal_status, refusal_status};
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::RunLabels;
use runyard_state::{Command, LabelRun, RunLabelChange};
use tonic::Status;

use crate::context::ServerContext;

pub(super) async fn label(
    ctx: &ServerContext,
    principal: Principal,
    request: LabelRunRequest,
) -> Result<LabelRunResponse, Status> {
    let LabelRunRequest { project, run, title, tags, remove_tags, check_only } = request;
    let with_run = ctx.with_archived(&project, &run).await?;
    let view = with_run.replicated.linearizable_view().await.map_err(proposal_status)?;
    let project = names::parse_project(&project)?;
    let run = (!check_only).then(|| names::resolve_run(&view.state, &project, &run)).transpose()?;
    let run = run.map(|run| run.name.clone());

    let removed = remove_tags.into_iter().map(|key| (key, None));
    let tags = removed.chain(tags.into_iter().map(|(key, value)| (key, Some(value)))).collect();
    let change = RunLabelChange { title, tags };
    let labels = view.state.changed_labels(&project, run.as_ref(), &change);
    let RunLabels { title, tags } = labels.map_err(|refusal| refusal_status(&refusal))?;

    if let Some(run) = run {
        let command = Command::LabelRun(LabelRun { project, run, change });
        propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await?;
    }
    Ok(LabelRunResponse { title, tags })
}
