//! Decides how gateways reach the replicas that listen only on loopback.

use runyard_proto::{agent as wire, relay_port};
use runyard_state::State;
use runyard_state::entity::{Attempt, Deployment, Node, Revision, RevisionState};

/// Returns whether the node is known only to its own host, as in `dev` and on a workstation.
fn is_local(node: &Node) -> bool {
    matches!(node.address.as_str(), "127.0.0.1" | "::1" | "localhost")
}

fn needs_relay(gateway: &Node, node: &Node) -> bool {
    gateway.name != node.name && !is_local(node)
}

fn node_of<'a>(state: &'a State, attempt: &Attempt) -> Option<&'a Node> {
    state.nodes.get(&attempt.workers.first()?.node).map(|node| &**node)
}

/// Returns the fields of a routed replica that say how `gateway` connects to it.
pub(crate) fn path(state: &State, gateway: &Node, attempt: &Attempt) -> wire::RouteReplica {
    let mut replica = wire::RouteReplica::default();
    if attempt.listens_on_loopback
        && let Some((node, worker)) = node_of(state, attempt).zip(attempt.workers.first())
    {
        if needs_relay(gateway, node) {
            replica.relay_address = format!("{}:{}", node.address, relay_port(worker.port));
            replica.relay_key = node.fingerprint.to_string();
        } else {
            replica.loopback_port = worker.port.into();
        }
    }
    replica
}

/// Returns the digests of the keys that the relays of `node` accept. A lost node's gateway may still
/// serve, so only its removal ends that.
pub(crate) fn relay_clients(state: &State, node: &Node) -> Vec<String> {
    let gateways = state.nodes.values().filter(|other| !other.gateway.is_empty());
    gateways
        .filter(|gateway| needs_relay(gateway, node))
        .map(|gateway| gateway.fingerprint.to_string())
        .collect()
}

/// Returns whether the revision fails if a replica would let other hosts bypass the API keys. A
/// rollback must not fail for that.
pub(crate) fn requires_loopback(
    state: &State,
    deployment: &Deployment,
    revision: &Revision,
) -> bool {
    deployment.needs_key()
        && revision.state == RevisionState::Starting
        && !deployment.is_restart(revision)
        && state
            .replicas(&deployment.project, &deployment.name, revision.number)
            .filter_map(|task| node_of(state, task.running_attempt()?))
            .any(|node| !is_local(node))
}
