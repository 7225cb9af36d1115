//! Lists and changes the API keys of a deployment.

use runyard_leader::routes::{check_gateways_support, gateways_keeping_keys};
use runyard_proto::v1;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::RateLimit;
use runyard_state::{ApiKeyChange, ChangeApiKeys, Command};
use runyard_types::{Digest, DurationMs, Name};
use tonic::{Response, Status};

use crate::context::ServerContext;

const PERIOD_MS_MAX: u64 = 24 * 3_600_000;

pub(super) async fn list(
    ctx: &ServerContext,
    project: &str,
    deployment: &str,
) -> Result<Response<v1::ApiKeys>, Status> {
    let project = names::parse_project(project)?;
    let name = names::parse_deployment(deployment)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let deployment = view.state.deployment(&project, &name).ok_or_else(|| {
        Status::not_found(format!("deployment `{name}` not found; see `runyard deploy ls`"))
    })?;

    let items = deployment.api_keys.iter().flatten().map(|(name, key)| v1::ApiKey {
        name: name.to_string(),
        rate: key
            .rate
            .map(|limit| v1::RateLimit { requests: limit.requests, period_ms: limit.period.0 }),
        principal: key.principal.clone(),
        created_ms: key.created_at.0,
    });
    let required = deployment.api_keys.is_some();
    Ok(Response::new(v1::ApiKeys {
        index: view.index,
        items: items.collect(),
        required,
        gateways_keeping_keys: gateways_keeping_keys(&ctx.soft_state, &view.state, deployment),
    }))
}

/// Validates a request to add a key.
pub(super) fn parse_addition(
    ctx: &ServerContext,
    request: &v1::AddApiKeyRequest,
) -> Result<ApiKeyChange, Status> {
    check_gateways_support(&ctx.replicated.local_view().state, "API keys")
        .map_err(Status::failed_precondition)?;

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
    check_gateways_will_open(ctx, &command)?;
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::ChangeApiKeys(command))
        .await?;

    let mut keys = list(ctx, project, deployment).await?;
    // The gateways' reports are from before the change.
    keys.get_mut().gateways_keeping_keys.clear();
    Ok(keys)
}

/// Refuses to disable keys if the state version cannot tell the gateways that keep them.
fn check_gateways_will_open(ctx: &ServerContext, command: &ChangeApiKeys) -> Result<(), Status> {
    let view = ctx.replicated.local_view();
    let deployment = view.state.deployment(&command.project, &command.deployment);
    if command.change == ApiKeyChange::Disable
        && !view.state.version_records_disabled_keys()
        && deployment
            .is_some_and(|it| !gateways_keeping_keys(&ctx.soft_state, &view.state, it).is_empty())
    {
        return Err(Status::failed_precondition(
            "keys that gateways have kept across a restore cannot be disabled until the upgrade is \
             finalized; run `runyard cluster finalize` first",
        ));
    }
    Ok(())
}
