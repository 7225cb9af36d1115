//! The node RPCs of the `Fleet` service.

pub(super) mod cache;
mod diagnostics;
pub(super) mod maintenance;
pub(super) mod upgrades;
pub(super) mod view;

use runyard_proto::v1::{
    CheckNodeRequest, CheckNodeResponse, GetNodeRequest, LabelNodeRequest, ListNodesRequest,
    ListNodesResponse, Node, NodeCacheRequest, NodeCacheResponse, RemoveNodeRequest,
    RemoveNodeResponse, SetEligibilityRequest, StopOrphanRequest, TaintNodeRequest,
};
use runyard_requests::auth::authentication::{self, Principal};
use runyard_requests::grpc_status::proposal_status;
use runyard_requests::names;
use runyard_requests::proposals::{already_applied, propose_idempotent};
use runyard_state::entity::{self, Eligibility, Grants};
use runyard_state::{
    Command, DrainNode, LabelNode, RemoveNode, SetEligibility, State, StopOrphan, TaintNode,
};
use runyard_types::states::EligibilityStatus;
use runyard_types::{DurationMs, NodeName, WorkerKey};
use tonic::{Request, Status};

use crate::context::ServerContext;

pub(super) fn node_name(text: &str) -> Result<NodeName, Status> {
    NodeName::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}

pub(super) fn node_not_found_error(name: &NodeName) -> Status {
    Status::not_found(format!("node `{name}` not found; list nodes with `runyard nodes ls`"))
}

/// Returns a node as visible to a caller with `grants`. For projects that the caller may not read,
/// it shows that the node is in use but not by which workers.
fn visible_node(ctx: &ServerContext, state: &State, node: &entity::Node, grants: &Grants) -> Node {
    let mut message = view::node(ctx, state, node);
    let is_visible = |key: &WorkerKey| grants.role_in(Some(&key.attempt.task.project)).is_some();
    let workers = node.workers.iter().filter(|key| is_visible(key));
    message.workers = workers.map(view::worker_name).collect();
    message.holders.retain(|holder| message.workers.contains(&holder.worker));
    // `awaited` lists the workers that a drain waits for, and `wedged` those that cannot be killed.
    message.awaited.retain(|awaited| message.workers.contains(&awaited.key));
    message.wedged.retain(|wedged| message.workers.contains(&wedged.key));

    // `everywhere` is the caller's role in all projects.
    if grants.everywhere.is_none() {
        message.orphans.clear();
        let no_disk_owners = "";
        message.health = view::health(node, no_disk_owners, &message.wedged);
    }

    for device in &mut message.devices {
        if node.used.holders(&device.uuid).next().is_some_and(|(key, _)| !is_visible(key)) {
            "another project".clone_into(&mut device.held_by);
        }
        for ((key, _), share) in node.used.sharers(&device.uuid).zip(&mut device.shares) {
            if !is_visible(key) {
                "another project".clone_into(&mut share.worker);
            }
        }
    }
    message
}

/// Lists the nodes, without the work of projects that the caller may not read.
pub(super) async fn list(
    ctx: &ServerContext,
    request: Request<ListNodesRequest>,
) -> Result<ListNodesResponse, Status> {
    let grants = authentication::request_principal(&ctx.replicated, &request)?.grants;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let state = &view.state;
    let items = state.nodes.values().map(|node| visible_node(ctx, state, node, &grants)).collect();
    Ok(ListNodesResponse { index: view.index, items })
}

/// Returns one node, without the work of projects that the caller may not read.
pub(super) async fn get(
    ctx: &ServerContext,
    request: Request<GetNodeRequest>,
) -> Result<Node, Status> {
    let grants = authentication::request_principal(&ctx.replicated, &request)?.grants;
    let name = node_name(&request.get_ref().name)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let node = view.state.nodes.get(&name).ok_or_else(|| node_not_found_error(&name))?;
    Ok(visible_node(ctx, &view.state, node, &grants))
}

/// Opens, cordons or drains a node.
pub(super) async fn set_eligibility(
    ctx: &ServerContext,
    request: Request<SetEligibilityRequest>,
) -> Result<Node, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let request = request.into_inner();
    let name = node_name(&request.name)?;
    let eligibility = match EligibilityStatus::parse(&request.eligibility) {
        Some(EligibilityStatus::Open) => Eligibility::Open,
        Some(EligibilityStatus::Cordoned) => Eligibility::Cordoned,
        Some(EligibilityStatus::Draining) => Eligibility::Draining,
        Some(EligibilityStatus::Drained) | None => {
            return Err(Status::invalid_argument(format!(
                "unknown eligibility `{}`; expected open, cordoned or draining",
                request.eligibility
            )));
        }
    };

    let node = name.clone();
    let Principal { name: principal, idempotency_key: key, .. } = principal;
    let reason = request.reason;
    let timeout = request.patience_ms.map(DurationMs);
    let command = match eligibility {
        Eligibility::Draining => Command::DrainNode(DrainNode { node, timeout, reason, principal }),
        Eligibility::Open | Eligibility::Cordoned => {
            Command::SetEligibility(SetEligibility { node, eligibility, reason, principal })
        }
    };
    propose_idempotent(&ctx.replicated, key, command).await?;
    updated_node(ctx, &name)
}

/// Returns a node after a change that this coordinator has applied.
fn updated_node(ctx: &ServerContext, name: &NodeName) -> Result<Node, Status> {
    let view = ctx.replicated.local_view();
    let node = view.state.nodes.get(name).ok_or_else(|| node_not_found_error(name))?;
    Ok(view::node(ctx, &view.state, node))
}

/// Adds and removes taints of a node.
pub(super) async fn taint(
    ctx: &ServerContext,
    request: Request<TaintNodeRequest>,
) -> Result<Node, Status> {
    let Principal { name: principal, idempotency_key: key, .. } =
        authentication::request_principal(&ctx.replicated, &request)?;
    let TaintNodeRequest { name, add, remove } = request.into_inner();
    let name = node_name(&name)?;
    let add = names::parse_taints(&add)?;
    let remove = remove.into_iter().collect();

    let command = TaintNode { node: name.clone(), add, remove, principal };
    propose_idempotent(&ctx.replicated, key, Command::TaintNode(command)).await?;
    updated_node(ctx, &name)
}

/// Adds and removes labels of a node.
pub(super) async fn label(
    ctx: &ServerContext,
    request: Request<LabelNodeRequest>,
) -> Result<Node, Status> {
    let Principal { name: principal, idempotency_key: key, .. } =
        authentication::request_principal(&ctx.replicated, &request)?;
    let LabelNodeRequest { name, add, remove } = request.into_inner();
    let name = node_name(&name)?;
    let add = names::parse_labels(&add)?;
    let remove = remove.into_iter().collect();

    let command = LabelNode { node: name.clone(), add, remove, principal };
    propose_idempotent(&ctx.replicated, key, Command::LabelNode(command)).await?;
    updated_node(ctx, &name)
}

/// Removes a node from the cluster.
pub(super) async fn remove(
    ctx: &ServerContext,
    request: Request<RemoveNodeRequest>,
) -> Result<RemoveNodeResponse, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let request = request.into_inner();
    let node = node_name(&request.name)?;

    let command =
        RemoveNode { node: node.clone(), force: request.force, principal: principal.name };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::RemoveNode(command))
        .await?;
    ctx.soft_state.remove_node(&node);
    Ok(RemoveNodeResponse {})
}

/// Stops a worker that runs on a node but is unknown to the state.
pub(super) async fn stop_orphan(
    ctx: &ServerContext,
    request: Request<StopOrphanRequest>,
) -> Result<Node, Status> {
    let principal = authentication::request_principal(&ctx.replicated, &request)?;
    let request = request.into_inner();
    let name = node_name(&request.node)?;

    if !already_applied(&ctx.replicated, principal.idempotency_key).await? {
        let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
        let node = view.state.nodes.get(&name).ok_or_else(|| node_not_found_error(&name))?;
        let orphan = node.orphans.keys().find(|key| view::worker_name(key) == request.worker);
        let worker = orphan.cloned().ok_or_else(|| {
            Status::not_found(format!(
                "node `{name}` has no orphan `{}`; list its orphans with `runyard nodes get {name}`",
                request.worker
            ))
        })?;

        let command = StopOrphan {
            node: name.clone(),
            worker,
            reason: request.reason,
            principal: principal.name,
        };
        propose_idempotent(
            &ctx.replicated,
            principal.idempotency_key,
            Command::StopOrphan(command),
        )
        .await?;
    }
    updated_node(ctx, &name)
}

/// Runs the host checks on a node's agent.
pub(super) async fn check(
    ctx: &ServerContext,
    request: Request<CheckNodeRequest>,
) -> Result<CheckNodeResponse, Status> {
    authentication::request_principal(&ctx.replicated, &request)?;
    let name = node_name(&request.get_ref().name)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    if !view.state.nodes.contains_key(&name) {
        return Err(node_not_found_error(&name));
    }

    let items = diagnostics::run_host_checks(ctx, &name).await?;
    Ok(CheckNodeResponse { items })
}

/// Lists or prunes a node's cache.
pub(super) async fn cache(
    ctx: &ServerContext,
    request: Request<NodeCacheRequest>,
) -> Result<NodeCacheResponse, Status> {
    let request = request.into_inner();
    let name = node_name(&request.name)?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    if !view.state.nodes.contains_key(&name) {
        return Err(node_not_found_error(&name));
    }
    cache::list_or_prune(ctx, &name, request.prune).await
}
