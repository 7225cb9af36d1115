//! The RPCs of an autoscaler. Its token reaches only the nodes of the pool that the token names.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_leader::node_pool::{HOST_LABEL, IDLE_LABEL, NodePool};
use runyard_leader::scheduling::pools::{decide, is_connected, nodes_by_host, observe_hosts};
use runyard_proto::v1::{
    ChangePoolRequest, ChangePoolResponse, PoolToken, ReportPoolRequest, ReportPoolResponse,
};
use runyard_requests::admission::client_ip;
use runyard_requests::audit::pending_record::AuditDetails;
use runyard_requests::auth::join_token::{JoinTokenVerifier, PresentedToken};
use runyard_requests::grpc_status::{proposal_status, refusal_status, task_failed};
use runyard_state::entity::{JoinBinding, Token, TokenKind};
use runyard_state::{BindToken, Command, CreateToken, RemoveNode, RevokeToken};
use runyard_transport::task::blocking;
use runyard_transport::token::JoinToken;
use runyard_types::{DurationMs, NodeName, POOL_LABEL};
use tonic::{Request, Status};

use super::users::AGENT_JOIN_TTL_MS_MAX;
use crate::context::ServerContext;

/// Maximum number of a pool's hosts, which bounds the work of a request.
const HOSTS_MAX: usize = 1_000;
/// Maximum size of a text that other users are shown.
const TEXT_BYTES_MAX: usize = 16 << 10;

/// Returns the stored form of a valid pool token.
fn authenticate<T>(
    ctx: &ServerContext,
    request: &Request<T>,
    token: Option<&PoolToken>,
) -> Result<Token, Status> {
    let token = token.ok_or_else(|| Status::unauthenticated("no pool token was sent"))?;
    let presented =
        PresentedToken::parse(&token.id, &token.secret, client_ip(request.extensions()))?;
    let failures = Arc::clone(&ctx.auth_failures);
    let verifier = JoinTokenVerifier::new(ctx.replicated.clone(), failures, TokenKind::Pool);
    let is_valid = verifier.find_spent(&presented)?.is_none();

    let view = ctx.replicated.local_view();
    match view.state.tokens.get(presented.id.as_str()) {
        Some(stored) if is_valid => Ok(stored.clone()),
        _ => Err(Status::permission_denied("the pool token is revoked or has expired")),
    }
}

pub(super) async fn report(
    ctx: &ServerContext,
    request: Request<ReportPoolRequest>,
) -> Result<ReportPoolResponse, Status> {
    let token = authenticate(ctx, &request, request.get_ref().token.as_ref())?;
    let ReportPoolRequest { max_nodes, jobs, shape, lifetime_ms, problem, .. } =
        request.into_inner();
    let host_count: usize = jobs.iter().map(|job| job.hosts.len().max(1)).sum();
    let text_bytes = jobs.iter().map(|job| job.description.len()).fold(problem.len(), usize::max);
    if host_count.max(max_nodes as usize) > HOSTS_MAX || text_bytes > TEXT_BYTES_MAX {
        return Err(too_large());
    }

    let mut pool = NodePool {
        name: token.name.clone(),
        max_nodes: max_nodes as usize,
        jobs,
        // A shape that another release wrote may be unreadable. The next node gives a new one.
        shape: serde_json::from_str(&shape).ok(),
        lifetime_ms,
        problem,
        awaited_jobs: BTreeMap::new(),
    };
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let ctx = ctx.clone();
    // A pass over the whole queue is too long for an async task.
    let deciding = blocking(move || {
        let (soft_state, state) = (&ctx.soft_state, &view.state);
        let hosts = observe_hosts(soft_state, state, &mut pool);
        let lookups = ctx.fingerprint_lookups.underway_demands();
        let decision = decide(soft_state, state, ctx.replicated.elapsed(state), &pool, &lookups);
        let shape = pool.shape.as_ref().and_then(|it| serde_json::to_string(it).ok());
        soft_state.set_pool(&token.id, NodePool { awaited_jobs: decision.awaited_jobs, ..pool });

        let authorities = ctx.identity.authorities().certificates();
        ReportPoolResponse {
            start: decision.start,
            unneeded: decision.unneeded,
            hosts,
            shape: shape.unwrap_or_default(),
            authorities_der: authorities.iter().map(|ca| ca.to_vec().into()).collect(),
            addresses: ctx.identity.cluster_addresses(state),
            pool: token.name,
        }
    });
    deciding.await.map_err(task_failed("decide on the pool's jobs"))
}

fn too_large() -> Status {
    Status::invalid_argument(format!(
        "a pool is limited to {HOSTS_MAX} hosts, and its texts to {TEXT_BYTES_MAX} bytes"
    ))
}

pub(super) async fn change(
    ctx: &ServerContext,
    request: Request<ChangePoolRequest>,
) -> Result<ChangePoolResponse, Status> {
    let pool = authenticate(ctx, &request, request.get_ref().token.as_ref())?.name;
    let ChangePoolRequest { enrol, remove, idle_s, .. } = request.get_ref();
    if enrol.len() + remove.len() > HOSTS_MAX {
        return Err(too_large());
    }
    for host in enrol.iter().chain(remove) {
        NodeName::new(host).map_err(|error| Status::invalid_argument(error.to_string()))?;
    }
    if let Some(details) = request.extensions().get::<AuditDetails>() {
        details.set_subject(pool.clone());
        details.set_text(format!("enrol [{}], remove [{}]", enrol.join(" "), remove.join(" ")));
    }

    let mut response = ChangePoolResponse::default();
    for host in enrol {
        response.join_tokens.push(create_join_token(ctx, &pool, host, *idle_s).await?);
    }
    for host in remove {
        if remove_host(ctx, &pool, host).await? {
            response.removed.push(host.clone());
        }
    }
    Ok(response)
}

/// Returns what makes a node the one on the pool's `host`, whatever its agent reports.
fn binding(pool: &str, host: &str) -> JoinBinding {
    let labels = [(POOL_LABEL, pool), (HOST_LABEL, host)];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    JoinBinding { labels, ..JoinBinding::default() }
}

async fn create_join_token(
    ctx: &ServerContext,
    pool: &str,
    host: &str,
    idle_s: u64,
) -> Result<String, Status> {
    let token = JoinToken::generate(ctx.identity.authorities().current.pin());
    let id = token.id.as_str().to_owned();
    let create = Command::CreateToken(CreateToken {
        id: id.clone(),
        kind: TokenKind::AgentJoin,
        name: host.to_owned(),
        hash: token.hash(),
        ttl: Some(DurationMs(AGENT_JOIN_TTL_MS_MAX)),
        principal: format!("pool {pool}"),
    });
    let mut binding = binding(pool, host);
    binding.labels.insert(IDLE_LABEL.to_owned(), idle_s.to_string());
    let bind = Command::BindToken(BindToken { id, binding });
    for applied in ctx.replicated.propose_all(vec![create, bind]).await.map_err(proposal_status)? {
        applied.outcome.map_err(|refusal| refusal_status(&refusal))?;
    }
    Ok(token.expose())
}

/// Revokes the host's unused join tokens and removes its node. Returns `false` if that must be repeated:
/// its agent is still connected, or the lease of an exclusive stage has yet to expire.
async fn remove_host(ctx: &ServerContext, pool: &str, host: &str) -> Result<bool, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let principal = format!("pool {pool}");
    let binding = binding(pool, host);
    let mut commands = Vec::new();
    for token in view.state.tokens.values() {
        let has_label = |(key, value)| token.binding.labels.get(key) == Some(value);
        if binding.labels.iter().all(has_label) && !token.used && !token.revoked {
            let (id, principal) = (token.id.clone(), principal.clone());
            commands.push(Command::RevokeToken(RevokeToken { id, principal }));
        }
    }

    let node = nodes_by_host(&view.state, pool).remove(host);
    if node.is_some_and(|node| is_connected(&ctx.soft_state, node)) {
        return Ok(false);
    }
    let name = node.map(|node| node.name.clone());
    if let Some(node) = name.clone() {
        commands.push(Command::RemoveNode(RemoveNode { node, force: true, principal }));
    }
    if commands.is_empty() {
        return Ok(true);
    }

    let results = ctx.replicated.propose_all(commands).await.map_err(proposal_status)?;
    let is_removed = results.iter().all(|applied| applied.outcome.is_ok());
    if is_removed && let Some(name) = &name {
        ctx.soft_state.remove_node(name);
    }
    Ok(is_removed)
}
