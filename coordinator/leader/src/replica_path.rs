//! Decides how gateways reach the replicas that listen only on loopback.

use runyard_proto::{agent as wire, relay_port};
use runyard_state::State;
use runyard_state::entity::{Attempt, Deployment, Node, Revision, RevisionState};
use runyard_types::is_gateway_exposed;

/// Returns whether the node is known only to its own host, as in `dev` and on a workstation.
fn is_local(node: &Node) -> bool {
    matches!(node.address.as_str(), "127.0.0.1" | "::1" | "localhost")
}

/// Returns whether other hosts can reach the node, if only at its gateway.
fn can_be_reached(node: &Node) -> bool {
    !is_local(node)
        || !node.gateway.is_empty() && is_gateway_exposed(&node.gateway, &node.gateway_url)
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
            .any(can_be_reached)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::{Command, OLDEST_SERVED_VERSION, ReportWorkers, WorkerStep};
    use runyard_test_state::StateFixture;
    use runyard_types::{NodeName, WorkerKey};

    use super::*;

    /// Starts a replica on `n1` at `address`. Returns its paths from the gateways on `n1` and on `n2`,
    /// whose agent has `version`, and the number of keys that its relay accepts.
    fn paths(mut env: StateFixture, address: &str, version: &str) -> ([(u32, String); 2], usize) {
        env.model();
        let names: [NodeName; 2] = ["n1", "n2"].map(|name| name.parse().expect("a name"));
        for name in &names {
            env.node(name.as_str(), &[]);
            let node = Arc::make_mut(env.state.nodes.get_mut(name).expect("a node"));
            (node.address, node.gateway) = (address.into(), "127.0.0.1:7480".into());
        }
        env.set_agent_version("n2", version);

        let number = env.deploy(0, None);
        let attempt = env.place(&format!("digits@{number}/replica[0]"), &["n1"]);
        let key = WorkerKey { attempt: attempt.clone(), rank: 0 };
        let items = vec![(key, WorkerStep::Running { port: 4_003 })];
        env.ok(Command::ReportWorkers(ReportWorkers { node: names[0].clone(), items }));

        let state = &env.state;
        let (_, attempt) = state.attempt(&attempt).expect("an attempt");
        let clients = relay_clients(state, &state.nodes[&names[0]]).len();
        let paths = names.map(|name| path(state, &state.nodes[&name], attempt));
        (paths.map(|path| (path.loopback_port, path.relay_address)), clients)
    }

    #[test]
    fn only_a_gateway_on_another_host_uses_the_relay() {
        let (loopback, relay) = ((4_003, String::new()), (0, "10.0.0.1:4001".to_owned()));
        let current = |address| paths(StateFixture::new(), address, "0.7.0");
        assert_eq!(current("10.0.0.1"), ([loopback.clone(), relay], 1));
        assert_eq!(current("127.0.0.1"), ([loopback.clone(), loopback], 0));
    }

    #[test]
    fn replica_is_reached_directly_before_finalize_and_while_a_gateway_is_old() {
        let direct = [(0, String::new()), (0, String::new())];
        let unfinalized = StateFixture::at_version(OLDEST_SERVED_VERSION);
        assert_eq!(paths(unfinalized, "10.0.0.1", "0.7.0").0, direct);
        assert_eq!(paths(StateFixture::new(), "10.0.0.1", "0.6.0").0, direct);
    }
}
