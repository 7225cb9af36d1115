//! The RPCs that begin, control and inspect a rolling upgrade of the agents.
//!
//! The protocol calls an agent binary a *program*. The blob store keeps them under the
//! project `PROGRAMS_PROJECT`.

use std::collections::BTreeMap;

use runyard_proto::PROGRAMS_PROJECT;
use runyard_proto::v1::{
    AgentProgram, NodeUpgrade, NodesUpgrade, SteerUpgradeRequest, UpgradeNodesRequest,
};
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{self, proposal_status};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::{AgentBinary, Node};
use runyard_state::{BeginUpgrade, Command, ControlUpgrade, State, UpgradeAction};
use runyard_transport::task::blocking;
use runyard_types::{Digest, DurationMs, NodeName, ProjectName};
use tonic::Status;

use super::{node_name, node_not_found_error};
use crate::context::ServerContext;

/// Default percentage of the selected nodes that are upgraded at once.
const DEFAULT_BATCH_PERCENT: u32 = 10;
/// Default time that an upgraded node must stay healthy before the next batch starts.
const DEFAULT_SETTLE_MS: u64 = 30_000;
/// Default timeout for the new binary to take over from the old one.
const DEFAULT_TIMEOUT_MS: u64 = 60_000;
/// Upper limit on the durations in a request.
const WAIT_MS_MAX: u64 = 7 * 86_400_000;

pub(crate) async fn begin(
    ctx: &ServerContext,
    principal: Principal,
    request: UpgradeNodesRequest,
) -> Result<NodesUpgrade, Status> {
    let version = request.version.trim();
    if version.is_empty() || version.len() > 100 {
        return Err(Status::invalid_argument("the binary's version must be 1 to 100 bytes long"));
    }
    let settle_time = DurationMs(request.settle_ms.unwrap_or(DEFAULT_SETTLE_MS));
    let timeout = DurationMs(request.within_ms.unwrap_or(DEFAULT_TIMEOUT_MS));
    if settle_time.max(timeout).0 > WAIT_MS_MAX || timeout.0 < 1_000 {
        return Err(Status::invalid_argument(
            "the settle time and the timeout must be at most 7 days, and the timeout at least 1 second",
        ));
    }

    let _collection_guard = ctx.store.guard_against_collection();
    let binaries = check_binaries(ctx, request.programs.clone()).await?;
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let nodes = select_nodes(&view.state, &request)?;
    let batch = match (request.max_unavailable, request.max_unavailable_percent) {
        (0, 0) => batch_size(nodes.len(), DEFAULT_BATCH_PERCENT),
        (0, percent) => batch_size(nodes.len(), percent),
        (count, _) => count,
    };

    let version = version.to_owned();
    let Principal { name: principal, idempotency_key: key, .. } = principal;
    let command = BeginUpgrade {
        version,
        binaries,
        nodes,
        batch_size: batch,
        settle_time,
        takeover_timeout: timeout,
        principal,
    };
    propose_idempotent(&ctx.replicated, key, Command::BeginUpgrade(command)).await?;
    ctx.soft_state.wake_controllers();
    get(ctx).await
}

/// Returns `percent` percent of `node_count`, rounded down, but at least one.
fn batch_size(node_count: usize, percent: u32) -> u32 {
    let node_count = u64::try_from(node_count).unwrap_or(u64::MAX);
    let size = node_count.saturating_mul(u64::from(percent.min(100))) / 100;
    u32::try_from(size).unwrap_or(u32::MAX).max(1)
}

/// Checks that each given binary is in the store as a single file, and returns the binaries by
/// platform.
async fn check_binaries(
    ctx: &ServerContext,
    uploads: Vec<AgentProgram>,
) -> Result<BTreeMap<String, AgentBinary>, Status> {
    let store = ctx.store.clone();
    let project = ProjectName::new(PROGRAMS_PROJECT).expect("the constant is a valid project name");
    let check = move || {
        let mut binaries = BTreeMap::new();
        for AgentProgram { platform, root, bytes } in uploads {
            let is_name_byte =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
            if platform.is_empty() || platform.len() > 63 || !platform.bytes().all(is_name_byte) {
                return Err(Status::invalid_argument(format!(
                    "invalid platform `{}`; use linux-x86_64 or linux-aarch64",
                    platform.escape_default()
                )));
            }

            let root = Digest::parse(&root)
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            let tree = store.listing(&project, root).map_err(|error| {
                if error.is_transient() {
                    return runyard_requests::grpc_status::store_status(error);
                }
                Status::failed_precondition(format!(
                    "the binary for {platform} is not in the store: {error}; upload it again"
                ))
            })?;
            if tree.files.len() != 1
                || !store
                    .has_tree(&project, root)
                    .map_err(runyard_requests::grpc_status::store_status)?
            {
                return Err(Status::failed_precondition(format!(
                    "the binary for {platform} is incomplete in the store or is not a single file; upload \
                     it again"
                )));
            }

            binaries.insert(platform, AgentBinary { root, bytes });
        }
        Ok(binaries)
    };

    blocking(check).await.map_err(grpc_status::task_failed("look up the agent binaries"))?
}

/// Returns the nodes that the request selects by name and label.
fn select_nodes(state: &State, request: &UpgradeNodesRequest) -> Result<Vec<NodeName>, Status> {
    let named = request.nodes.iter().map(|name| {
        let name = node_name(name)?;
        state.nodes.get(&name).ok_or_else(|| node_not_found_error(&name))
    });
    let candidates: Vec<_> = if request.nodes.is_empty() {
        state.nodes.values().filter(|node| !node.is_gone(state.clock.wall)).collect()
    } else {
        named.collect::<Result<_, Status>>()?
    };

    let has_labels =
        |node: &Node| request.labels.iter().all(|(name, value)| node.label(name) == Some(value));
    let selected: Vec<NodeName> = candidates
        .into_iter()
        .filter(|node| has_labels(node))
        .map(|node| node.name.clone())
        .collect();
    if selected.is_empty() {
        return Err(Status::failed_precondition(
            "no nodes match; list nodes and their labels with `runyard nodes ls -o wide`",
        ));
    }
    Ok(selected)
}

pub(crate) async fn steer(
    ctx: &ServerContext,
    principal: Principal,
    request: SteerUpgradeRequest,
) -> Result<NodesUpgrade, Status> {
    let action = match request.to.as_str() {
        "pause" => UpgradeAction::Pause,
        "resume" => UpgradeAction::Resume,
        "cancel" => UpgradeAction::Cancel,
        other => {
            return Err(Status::invalid_argument(format!(
                "unknown upgrade action `{other}`; expected pause, resume or cancel"
            )));
        }
    };

    let command = ControlUpgrade { action, reason: request.reason, principal: principal.name };
    propose_idempotent(&ctx.replicated, principal.idempotency_key, Command::SteerUpgrade(command))
        .await?;
    ctx.soft_state.wake_controllers();
    get(ctx).await
}

pub(crate) async fn get(ctx: &ServerContext) -> Result<NodesUpgrade, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let state = &view.state;
    let upgrade = state.upgrade.as_deref().ok_or_else(|| {
        Status::not_found(
            "no node upgrade has been started; start one with `runyard nodes upgrade`",
        )
    })?;

    let version = |name| state.nodes.get(name).map(|node| node.version.clone());
    let items = upgrade.nodes.iter().map(|(name, node)| NodeUpgrade {
        name: name.to_string(),
        state: node.as_str().to_owned(),
        reason: node.reason().to_owned(),
        version: version(name).unwrap_or_default(),
    });
    Ok(NodesUpgrade {
        version: upgrade.version.clone(),
        state: upgrade.state.as_str().to_owned(),
        reason: upgrade.reason.clone(),
        principal: upgrade.principal.clone(),
        begun_ms: upgrade.begun_at.0,
        max_unavailable: upgrade.batch_size,
        settle_ms: upgrade.settle_time.0,
        within_ms: upgrade.takeover_timeout.0,
        items: items.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_batch_percentage_rounds_down_to_at_least_one_node() {
        for (nodes, percent, wanted) in
            [(3, 10, 1), (0, 10, 1), (19, 10, 1), (20, 10, 2), (7, 999, 7)]
        {
            assert_eq!(batch_size(nodes, percent), wanted, "{percent} % of {nodes}");
        }
    }
}
