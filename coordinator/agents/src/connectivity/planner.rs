//! Schedules connectivity probes, and decides from the failed ones which nodes to exclude from
//! gangs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_proto::agent::WayReport;
use runyard_scheduler::DEFAULT_NETWORK;
use runyard_state::entity::{Liveness, Node};
use runyard_state::{SetUnreachableNodes, State};
use runyard_support::truncate_with_ellipsis;
use runyard_types::{NodeName, WorkerKey};

/// On each of its networks, a node is probed against this many nodes after it in name order, and as
/// many before it. Among equivalent nodes, a gang is given adjacent ones.
const NEIGHBOURS_PER_SIDE: usize = 3;
/// Probe interval for a working path.
const INTERVAL: Duration = Duration::from_secs(3_600);
/// Probe interval for a path that is blocked or has no conclusive result yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// Retry delay after a first failure, which may be transient.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);
/// Number of consecutive failures that mark a path as blocked.
pub(super) const FAILURES_TO_BLOCK: u32 = 2;
/// Maximum stored length of the agent's failure message.
const FAILURE_BYTES_MAX: usize = 200;
/// Bytes sent to measure bandwidth: a thirtieth of a second on a gigabit link.
const PROBE_BYTES: u64 = 4_000_000;

/// A directed path from one node to another, at the address that a gang's workers use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NetworkPath {
    pub(super) from: NodeName,
    pub(super) to: NodeName,
    /// The network name that a gang would request, if the node has a separate address on that
    /// network; otherwise empty.
    network: String,
    pub(super) address: String,
}

impl NetworkPath {
    pub(super) fn touches(&self, node: &NodeName) -> bool {
        self.from == *node || self.to == *node
    }
}

/// The accumulated probe results for one path.
#[derive(Debug, Clone)]
pub(super) struct PathProbeResult {
    /// Time of the last probe.
    probed_at: Instant,
    /// Number of consecutive failures; `None` until a probe is conclusive.
    failures: Option<u32>,
    /// Message of the last failure.
    last_failure: String,
    /// The last measured bandwidth, in bytes per second; 0 if never measured.
    pub(super) bandwidth: u64,
    /// The highest bandwidth measured so far.
    pub(super) best_bandwidth: u64,
}

impl PathProbeResult {
    /// Returns `previous` updated with a probe's `report`, which is `None` if the probe was
    /// inconclusive.
    pub(super) fn updated(
        previous: Option<Self>,
        report: Option<WayReport>,
        probed_at: Instant,
    ) -> Self {
        let initial = Self {
            probed_at,
            failures: None,
            last_failure: String::new(),
            bandwidth: 0,
            best_bandwidth: 0,
        };
        let mut result = Self { probed_at, ..previous.unwrap_or(initial) };
        let Some(WayReport { failed: failure, bytes_per_second, .. }) = report else {
            return result;
        };

        if !failure.is_empty() {
            result.failures = Some(result.failures.unwrap_or(0).saturating_add(1));
            result.last_failure = truncate_with_ellipsis(&failure, FAILURE_BYTES_MAX);
            return result;
        }

        result.failures = Some(0);
        if bytes_per_second > 0 {
            result.bandwidth = bytes_per_second;
            result.best_bandwidth = result.best_bandwidth.max(bytes_per_second);
        }
        result
    }

    fn is_working(&self) -> bool {
        self.failures == Some(0)
    }

    fn is_blocked(&self) -> bool {
        self.failures >= Some(FAILURES_TO_BLOCK)
    }

    /// Returns whether the path has failed, but not yet often enough to be reported.
    fn has_unconfirmed_failure(&self) -> bool {
        matches!(self.failures, Some(1..FAILURES_TO_BLOCK))
    }

    /// Returns when the next probe is due.
    fn next_probe_at(&self) -> Instant {
        self.probed_at
            + match self.failures {
                Some(0) => INTERVAL,
                Some(1..FAILURES_TO_BLOCK) => CONFIRMATION_DELAY,
                Some(_) | None => RETRY_INTERVAL,
            }
    }
}

/// Returns the paths to probe.
pub(super) fn paths_to_probe(state: &State) -> BTreeSet<NetworkPath> {
    let mut nodes_by_network: BTreeMap<&str, Vec<&Node>> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| is_present(node)) {
        for network in networks(node) {
            nodes_by_network.entry(network).or_default().push(node);
        }
    }

    let mut paths = BTreeSet::new();
    for (network, nodes) in nodes_by_network {
        for (index, node) in nodes.iter().enumerate() {
            let neighbours =
                nodes.iter().cycle().skip(index + 1).take(NEIGHBOURS_PER_SIDE.min(nodes.len() - 1));
            // A node may list the same network twice.
            for neighbour in neighbours.filter(|neighbour| neighbour.name != node.name) {
                for (from, to) in [(node, neighbour), (neighbour, node)] {
                    let path = |network: &str, address: &str| NetworkPath {
                        from: from.name.clone(),
                        to: to.name.clone(),
                        network: network.to_owned(),
                        address: address.to_owned(),
                    };
                    paths.insert(path("", &to.address));
                    paths.extend(
                        to.reachability.networks.get(network).map(|address| path(network, address)),
                    );
                }
            }
        }
    }
    paths
}

fn is_present(node: &Node) -> bool {
    matches!(node.liveness, Liveness::Ready | Liveness::Unreachable)
        && !node.address.is_empty()
        && !node.has_outdated_agent()
}

/// Returns the networks on which gangs may use `node`, by the same rule as the scheduler.
fn networks(node: &Node) -> Vec<&str> {
    if node.networks.is_empty() {
        return vec![node.reachability.nat_address.as_deref().unwrap_or(DEFAULT_NETWORK)];
    }
    node.networks.iter().map(String::as_str).collect()
}

/// Returns the path to probe now and the number of bytes to send.
pub(super) fn next_due_probe(
    state: &State,
    paths: &BTreeSet<NetworkPath>,
    results: &BTreeMap<NetworkPath, PathProbeResult>,
    is_connected: impl Fn(&NodeName) -> bool,
    now: Instant,
) -> Option<(NetworkPath, u64)> {
    let is_available = |name: &NodeName| {
        let is_ready = |node: &Arc<Node>| node.liveness == Liveness::Ready;
        state.nodes.get(name).is_some_and(is_ready) && is_connected(name)
    };

    let candidates = paths.iter().filter_map(|path| {
        let result = results.get(path);
        let next_probe_at = result.map(PathProbeResult::next_probe_at);
        let is_due = next_probe_at.is_none_or(|next_probe_at| next_probe_at <= now);
        if !is_due || !is_available(&path.from) || !is_available(&path.to) {
            return None;
        }

        // Recheck suspect paths first: thousands of others may be due, and a failure should be
        // confirmed before a gang is placed there.
        let may_wait = !result.is_some_and(PathProbeResult::has_unconfirmed_failure);
        let was_working = result.is_some_and(PathProbeResult::is_working);
        let bytes = allowed_probe_bytes(state, path, was_working)?;
        Some(((may_wait, next_probe_at), path, bytes))
    });
    candidates
        .min_by_key(|(priority, _, _)| *priority)
        .map(|(_, path, bytes)| (path.clone(), bytes))
}

/// Returns how many bytes a probe may send: 0 if either node runs workers.
///
/// Returns `None` (skip the probe) if a gang runs on either node and the path worked last time. If
/// it did not work, the gang may be unable to reach its workers, and the probe shows why.
fn allowed_probe_bytes(state: &State, path: &NetworkPath, was_working: bool) -> Option<u64> {
    let mut bytes = PROBE_BYTES;
    for node in [&path.from, &path.to].into_iter().filter_map(|name| state.nodes.get(name)) {
        let is_gang_worker = |worker: &WorkerKey| {
            state.attempt(&worker.attempt).is_some_and(|(_, attempt)| attempt.workers.len() > 1)
        };
        if was_working && node.workers.iter().any(is_gang_worker) {
            return None;
        }
        if !node.workers.is_empty() {
            bytes = 0;
        }
    }
    Some(bytes)
}

/// Returns the commands that bring the replicated state's record of unreachable nodes up to date.
pub(super) fn reachability_updates(
    state: &State,
    paths: &BTreeSet<NetworkPath>,
    results: &BTreeMap<NetworkPath, PathProbeResult>,
) -> Vec<SetUnreachableNodes> {
    let mut exclusions = choose_exclusions(state, results);

    // A previous leader's finding stands until this leader has probed the path.
    let awaits_result = |path: &NetworkPath| {
        !results.get(path).is_some_and(|result| result.is_working() || result.is_blocked())
    };
    let may_keep_finding = |node: &Node| {
        let node_paths: Vec<&NetworkPath> =
            paths.iter().filter(|path| path.touches(&node.name)).collect();
        if node_paths.is_empty() {
            // Keep the finding while this node, or every other node, is offline: restarted hosts
            // come back to the same network problem.
            !is_present(node) || has_neighbours(state, node)
        } else {
            node_paths.into_iter().any(awaits_result)
        }
    };

    let updates = state.nodes.values().filter_map(|node| {
        let reasons = exclusions.remove(&node.name).unwrap_or_default();
        if reasons == node.gang_exclusions || reasons.is_empty() && may_keep_finding(node) {
            return None;
        }
        Some(SetUnreachableNodes { node: node.name.clone(), gang_exclusions: reasons })
    });
    updates.collect()
}

/// Returns whether any other node, online or not, shares a network with `node`.
fn has_neighbours(state: &State, node: &Node) -> bool {
    let node_networks = networks(node);
    state.nodes.values().any(|other_node| {
        other_node.name != node.name
            && networks(other_node).iter().any(|network| node_networks.contains(network))
    })
}

/// Picks, per network, the nodes to exclude so that no known blocked path remains, with a reason
/// for each.
///
/// Nodes with the most blocked paths are picked first. Ties go to a node that is already excluded,
/// then to the node that cannot be reached, because its own firewall is the usual cause.
fn choose_exclusions(
    state: &State,
    results: &BTreeMap<NetworkPath, PathProbeResult>,
) -> BTreeMap<NodeName, BTreeMap<String, String>> {
    let is_excluded = |network: &str, node: &NodeName| {
        state.nodes.get(node).is_some_and(|node| node.gang_exclusions.contains_key(network))
    };
    let mut blocked: Vec<(&NetworkPath, &PathProbeResult)> =
        results.iter().filter(|(_, result)| result.is_blocked()).collect();

    let mut exclusions: BTreeMap<NodeName, BTreeMap<String, String>> = BTreeMap::new();
    loop {
        let mut counts: BTreeMap<(&str, &NodeName), (u32, u32)> = BTreeMap::new();
        for &(path, _) in &blocked {
            let (total, _) = counts.entry((path.network.as_str(), &path.from)).or_default();
            *total += 1;
            let (total, inbound) = counts.entry((path.network.as_str(), &path.to)).or_default();
            *total += 1;
            *inbound += 1;
        }
        let worst_node = counts.into_iter().max_by_key(|((network, node), (total, inbound))| {
            (*total, is_excluded(network, node), *inbound)
        });
        let Some(((network, node), _)) = worst_node else { return exclusions };

        let involves_node = |path: &NetworkPath| path.network == network && path.touches(node);
        // Prefer an inbound failure as the reason; it is more informative than an outbound one.
        let node_paths = blocked.iter().filter(|(path, _)| involves_node(path));
        if let Some((path, result)) = node_paths.min_by_key(|(path, _)| path.to != *node) {
            let reason = if path.to == *node {
                format!(
                    "{} cannot reach it at {}: {}",
                    path.from, path.address, result.last_failure
                )
            } else {
                format!("it cannot reach {} at {}: {}", path.to, path.address, result.last_failure)
            };
            exclusions.entry(node.clone()).or_default().insert(network.to_owned(), reason);
        }
        blocked.retain(|(path, _)| !involves_node(path));
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::{Command, RemoveNode, SetLiveness};
    use runyard_test_state::StateFixture;

    use super::*;

    const PIPELINE: &str = "version: 3\nname: t\nstages:\n  alone: { run: 'true' }\n  gang: { run: 'true', nodes: 2 }\n";

    fn three() -> StateFixture {
        let mut env = StateFixture::new();
        ["n1", "n2", "n3"].into_iter().for_each(|name| env.node(name, &[]));
        env
    }

    fn can(_: &NodeName) -> bool {
        true
    }

    fn failed(why: &str) -> Option<WayReport> {
        Some(WayReport { failed: why.into(), ..WayReport::default() })
    }

    /// Returns the results of probing every path twice. `is_blocked` selects the blocked paths by
    /// node names.
    fn tried(
        ways: &BTreeSet<NetworkPath>,
        is_blocked: impl Fn(&str, &str) -> bool,
    ) -> BTreeMap<NetworkPath, PathProbeResult> {
        let found = |path: &NetworkPath| {
            let report = match is_blocked(path.from.as_str(), path.to.as_str()) {
                true => failed("no answer within 3 s"),
                false => Some(WayReport { bytes_per_second: 100, ..WayReport::default() }),
            };
            let first = PathProbeResult::updated(None, report.clone(), Instant::now());
            (path.clone(), PathProbeResult::updated(Some(first), report, Instant::now()))
        };
        ways.iter().map(found).collect()
    }

    #[test]
    fn paths_are_probed_one_at_a_time_and_skip_running_gangs() {
        let mut env = three();
        let (all, now) = (paths_to_probe(&env.state), Instant::now());
        assert_eq!(all.len(), 6, "each of three with each, both ways: {all:?}");
        let mut probe_results = BTreeMap::new();
        let (first, _) =
            next_due_probe(&env.state, &all, &probe_results, can, now).expect("all are");
        probe_results.insert(first.clone(), PathProbeResult::updated(None, failed("refused"), now));
        let next =
            next_due_probe(&env.state, &all, &probe_results, can, now).expect("the others are");
        assert_ne!(next.0, first, "it may be better in a moment");
        let next = next_due_probe(&env.state, &all, &probe_results, can, now + CONFIRMATION_DELAY)
            .expect("it is, too");
        assert_eq!(next.0, first, "a gang may be on its way there");
        probe_results.clear();
        while let Some((path, bytes)) = next_due_probe(&env.state, &all, &probe_results, can, now) {
            assert_eq!(bytes, PROBE_BYTES);
            let report = Some(WayReport::default());
            assert!(
                probe_results.insert(path, PathProbeResult::updated(None, report, now)).is_none(),
                "it was tried"
            );
        }
        assert_eq!(probe_results.len(), 6);
        assert!(
            next_due_probe(&env.state, &all, &probe_results, can, now + INTERVAL).is_some(),
            "and again later"
        );
        assert!(next_due_probe(&env.state, &all, &BTreeMap::new(), |_| false, now).is_none());

        env.submit(PIPELINE);
        env.queue("t-1/alone", Vec::new());
        env.place("t-1/alone", &["n1"]);
        let of = |env: &StateFixture,
                  probe_results: &BTreeMap<NetworkPath, PathProbeResult>,
                  from: &str,
                  to: &str| {
            let is_requested_path =
                |path: &&NetworkPath| (path.from.as_str(), path.to.as_str()) == (from, to);
            let requested_paths: BTreeSet<NetworkPath> =
                all.iter().filter(is_requested_path).cloned().collect();
            next_due_probe(&env.state, &requested_paths, probe_results, can, now + INTERVAL)
                .map(|(_, bytes)| bytes)
        };
        assert_eq!(
            of(&env, &probe_results, "n1", "n2"),
            Some(0),
            "somebody else needs the network"
        );
        assert_eq!(of(&env, &probe_results, "n2", "n3"), Some(PROBE_BYTES));
        env.queue("t-1/gang", Vec::new());
        env.place("t-1/gang", &["n2", "n3"]);
        assert_eq!(of(&env, &probe_results, "n2", "n3"), None);
        let closed = tried(&all, |_, _| true);
        assert_eq!(of(&env, &closed, "n2", "n3"), Some(0), "the gang may hang by it");
    }

    #[test]
    fn node_is_marked_unreachable_from_peers_until_probes_succeed() {
        let mut env = three();
        let all = paths_to_probe(&env.state);
        let once = PathProbeResult::updated(None, failed("refused"), Instant::now());
        assert!(
            !once.is_blocked() && once.next_probe_at() <= Instant::now() + CONFIRMATION_DELAY,
            "it may be chance"
        );

        let probe_results = tried(&all, |_, to| to == "n2");
        let updates = reachability_updates(&env.state, &all, &probe_results);
        let why = "n1 cannot reach it at 127.0.0.1: no answer within 3 s".to_owned();
        let apart = BTreeMap::from([(String::new(), why)]);
        assert_eq!(
            updates,
            [SetUnreachableNodes { node: "n2".parse().expect("a name"), gang_exclusions: apart }]
        );
        updates.into_iter().for_each(|set| drop(env.ok(Command::SetApart(set))));
        assert!(reachability_updates(&env.state, &all, &probe_results).is_empty(), "said once");

        let half = reachability_updates(
            &env.state,
            &all,
            &tried(&all, |from, to| (from, to) == ("n2", "n1")),
        );
        let words = half.iter().map(|set| (set.node.as_str(), set.gang_exclusions[""].as_str()));
        let still = "it cannot reach n1 at 127.0.0.1: no answer within 3 s";
        assert_eq!(words.collect::<Vec<_>>(), [("n2", still)], "it stays the one");

        // A new leader has no probe results yet.
        assert!(reachability_updates(&env.state, &all, &BTreeMap::new()).is_empty());
        let open = tried(&all, |_, _| false);
        let clears_exclusions = |updates: Vec<SetUnreachableNodes>| {
            updates.len() == 1 && updates[0].gang_exclusions.is_empty()
        };
        assert!(clears_exclusions(reachability_updates(&env.state, &all, &open)));

        let mut mixed = env.clone();
        mixed.set_agent_version("n1", "0.5.0");
        let outdated = "n1".parse().expect("a name");
        assert!(paths_to_probe(&mixed.state).iter().all(|path| !path.touches(&outdated)));

        // The other hosts reboot, and will come back to the same firewall.
        for node in ["n1", "n3"].map(|name| name.parse::<NodeName>().expect("a name")) {
            env.ok(Command::SetLiveness(SetLiveness { node, liveness: Liveness::Lost }));
        }
        let nobody_else = paths_to_probe(&env.state);
        assert!(nobody_else.is_empty());
        assert!(reachability_updates(&env.state, &nobody_else, &BTreeMap::new()).is_empty());
        for node in ["n1", "n3"].map(|name| name.parse::<NodeName>().expect("a name")) {
            let remove = RemoveNode { node, force: false, principal: "ops".into() };
            env.ok(Command::RemoveNode(remove));
        }
        assert!(
            clears_exclusions(reachability_updates(&env.state, &nobody_else, &BTreeMap::new())),
            "they are no more"
        );
    }

    #[test]
    fn partition_excludes_as_few_nodes_as_possible() {
        let env = three();
        let all = paths_to_probe(&env.state);
        let of = |is_blocked: fn(&str, &str) -> bool| -> Vec<String> {
            choose_exclusions(&env.state, &tried(&all, is_blocked))
                .keys()
                .map(ToString::to_string)
                .collect()
        };
        assert_eq!(of(|from, _| from == "n1"), ["n1"], "it reaches nobody");
        assert_eq!(of(|from, to| (from, to) == ("n3", "n1")), ["n1"], "it is not reached");
        assert_eq!(of(|_, _| true), ["n2", "n3"], "nobody reaches anybody");
    }
}
