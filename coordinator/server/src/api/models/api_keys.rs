//! Lists and changes the API keys of a deployment or a project.

use runyard_leader::deployment_access::requires_key;
use runyard_leader::routes::{check_gateways_support_project_keys, gateways_keeping_keys};
use runyard_proto::v1;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{ApiKey, DeploymentAccess, RateLimit};
use runyard_state::{ApiKeyChange, ChangeApiKeys, ChangeProjectKeys, Command};
use runyard_types::{Digest, DurationMs, Name};
use tonic::{Response, Status};

use crate::context::ServerContext;

const PERIOD_MS_MAX: u64 = 24 * 3_600_000;

/// Lists the project's keys, and those of `deployment` unless that is empty.
pub(super) async fn list(
    ctx: &ServerContext,
    project: &str,
    deployment: &str,
) -> Result<Response<v1::ApiKeys>, Status> {
    let project = names::parse_project(project)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let project_keys = view.state.project_keys(&project).map(describe).collect();
    let keys = v1::ApiKeys { index: view.index, project_keys, ..v1::ApiKeys::default() };
    if deployment.is_empty() {
        let routed = view.state.routed_deployments();
        let open = routed.filter(|it| {
            it.project == project
                && it.access != DeploymentAccess::Public
                && !requires_key(&view.state, it)
        });
        let open_deployments = open.map(|it| it.name.to_string()).collect();
        return Ok(Response::new(v1::ApiKeys { open_deployments, ..keys }));
    }

    let name = names::parse_deployment(deployment)?;
    let deployment = view.state.deployment(&project, &name).ok_or_else(|| {
        Status::not_found(format!("deployment `{name}` not found; see `runyard deploy ls`"))
    })?;
    Ok(Response::new(v1::ApiKeys {
        items: deployment.api_keys.iter().flatten().map(describe).collect(),
        required: requires_key(&view.state, deployment),
        is_public: deployment.access == DeploymentAccess::Public,
        gateways_keeping_keys: gateways_keeping_keys(&ctx.soft_state, &view.state, deployment),
        ..keys
    }))
}

fn describe((name, key): (&Name, &ApiKey)) -> v1::ApiKey {
    v1::ApiKey {
        name: name.to_string(),
        rate: key
            .rate
            .map(|limit| v1::RateLimit { requests: limit.requests, period_ms: limit.period.0 }),
        principal: key.principal.clone(),
        created_ms: key.created_at.0,
    }
}

/// Validates a request to add a key.
pub(super) fn parse_addition(
    ctx: &ServerContext,
    request: &v1::AddApiKeyRequest,
) -> Result<ApiKeyChange, Status> {
    if request.project_wide {
        check_gateways_support_project_keys(&ctx.replicated.local_view().state)
            .map_err(Status::failed_precondition)?;
    }

    let hash = Digest::parse(&request.digest)
        .map_err(|_| Status::invalid_argument("`digest` must be the BLAKE3 digest of the key"))?;
    let rate = request
        .rate
        .map(|limit| RateLimit { requests: limit.requests, period: DurationMs(limit.period_ms) });
    if rate
        .is_some_and(|limit| limit.requests == 0 || !(1..=PERIOD_MS_MAX).contains(&limit.period.0))
    {
        let message = "a rate limit needs at least one request, and a period of at most one day";
        return Err(Status::invalid_argument(message));
    }

    let name = key_name(&request.name)?;
    Ok(ApiKeyChange::Add { name, hash, rate, before_deploy: request.before_deploy })
}

pub(super) fn key_name(text: &str) -> Result<Name, Status> {
    Name::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Makes the change and returns the keys after it.
pub(super) async fn change(
    ctx: &ServerContext,
    principal: Principal,
    project: &str,
    deployment: &str,
    change: ApiKeyChange,
) -> Result<Response<v1::ApiKeys>, Status> {
    let command = ChangeApiKeys {
        project: names::parse_project(project)?,
        deployment: names::parse_deployment(deployment)?,
        change,
        principal: principal.name,
    };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::ChangeApiKeys(command))
        .await?;

    let mut keys = list(ctx, project, deployment).await?;
    // The gateways' reports are from before the change.
    keys.get_mut().gateways_keeping_keys.clear();
    Ok(keys)
}

/// Changes the keys that cover a project, and returns them.
pub(super) async fn change_project_wide(
    ctx: &ServerContext,
    principal: Principal,
    project: &str,
    deployment: &str,
    change: ApiKeyChange,
) -> Result<Response<v1::ApiKeys>, Status> {
    if !deployment.is_empty() {
        return Err(Status::invalid_argument("a project-wide key has no `deployment`"));
    }
    let command = Command::ChangeProjectKeys(ChangeProjectKeys {
        project: names::parse_project(project)?,
        change,
        principal: principal.name,
    });
    propose_idempotent(&ctx.replicated, principal.idempotency_key, command).await?;
    list(ctx, project, deployment).await
}
