//! Passes a replayed request to the gateway, and its answers back to the coordinator.

use runyard_gateway::{Gateway, ReplayAnswer, ReplayRequest};
use runyard_proto::agent as wire;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_types::{DeploymentName, ProjectName};

use crate::client::AgentChannels;

pub(super) async fn handle(
    gateway: Option<&Gateway>,
    channels: &AgentChannels,
    request: wire::ReplayRequest,
) {
    let ticket = request.ticket.clone();
    let answers = ask_revisions(gateway, request)
        .await
        .unwrap_or_else(|unavailable| wire::ReplayAnswers { unavailable, ..Default::default() });

    // The ticket pairs the report, which the `checked` RPC delivers, with its request.
    let report = wire::CheckReport { ticket, replay: Some(answers), ..Default::default() };
    if let Err(status) = AgentClient::new(channels.unary()).checked(report).await {
        tracing::info!(%status, "failed to report the answers to a replayed request");
    }
}

async fn ask_revisions(
    gateway: Option<&Gateway>,
    request: wire::ReplayRequest,
) -> Result<wire::ReplayAnswers, String> {
    let gateway = gateway.ok_or("the node has no gateway")?;
    let request = ReplayRequest {
        project: ProjectName::new(&request.project).map_err(|error| error.to_string())?,
        deployment: DeploymentName::new(&request.deployment).map_err(|error| error.to_string())?,
        revisions: [request.old_revision, request.new_revision],
        request_id: request.request_id,
        method: request.method,
        path: request.path,
        body: request.body,
    };

    let answers = gateway.replay(&request).await.map_err(|error| error.to_string())?;
    let [old_answer, new_answer] = answers.map(|answer| Some(answer_message(answer)));
    Ok(wire::ReplayAnswers { old_answer, new_answer, unavailable: String::new() })
}

fn answer_message(answer: ReplayAnswer) -> wire::ReplayAnswer {
    wire::ReplayAnswer {
        status: answer.status.into(),
        failure: answer.failure.unwrap_or_default(),
        is_too_large: answer.body.is_none(),
        body: answer.body.unwrap_or_default(),
    }
}
