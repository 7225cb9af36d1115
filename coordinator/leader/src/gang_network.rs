//! The network over which the workers of a gang reach each other.

use runyard_state::State;
use runyard_state::entity::{Attempt, Task};

/// Returns the network that the stage names, or else one that all of the gang's nodes are in.
///
/// Of several, it takes the first that is an interface on every node. Nodes without `--network`
/// give `None`, and use their main addresses.
pub fn gang_network<'a>(state: &'a State, task: &'a Task, attempt: &Attempt) -> Option<&'a str> {
    if let Some(requested) = task.network.as_deref() {
        return Some(requested);
    }

    let nodes = || attempt.workers.iter().filter_map(|worker| state.nodes.get(&worker.node));
    let is_shared = |name: &&String| nodes().all(|node| node.networks.contains(name));
    let lacks_interface =
        |name: &&String| nodes().any(|node| !node.reachability.networks.contains_key(*name));
    nodes()
        .next()?
        .networks
        .iter()
        .filter(is_shared)
        .min_by_key(lacks_interface)
        .map(String::as_str)
}
