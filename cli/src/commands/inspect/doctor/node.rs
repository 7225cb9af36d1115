//! The checks of `runyard doctor --node`: the coordinator's view of the node, and the agent's
//! checks of its host.

use std::collections::BTreeMap;

use runyard_client::{Client, request_once};
use runyard_errors::{CliErrorKind, Result};
use runyard_output::{age, bytes, count};
use runyard_proto::v1::{self, HostCheck};
use runyard_types::states::{EligibilityStatus, Liveness, is_healthy};

/// Asks the node's agent to run its host checks. If the agent is unavailable, falls back to its
/// last report.
pub(super) async fn host_checks(client: &Client, node: &v1::Node) -> Result<Vec<HostCheck>> {
    let request = v1::CheckNodeRequest { name: node.name.clone() };
    match request_once(client.fleet().check_node(request)).await {
        Ok(response) => Ok(response.items),
        Err(error) if error.kind == CliErrorKind::Conflict => {
            let mut checks = vec![check_isolation(node)];
            checks.extend(check_devices(node));
            let remedy = format!("run `runyard doctor` on {} itself to check the host", node.name);
            checks.push(HostCheck::warn("host", error.message(), remedy));
            Ok(checks)
        }
        Err(error) => Err(error),
    }
}

/// Returns the checks that need only the coordinator's view of the node.
pub(super) fn coordinator_checks(
    node: &v1::Node,
    coordinator_version: &str,
    now_ms: u64,
) -> Vec<HostCheck> {
    let name = &node.name;
    let mut checks = vec![check_liveness(node, now_ms), check_eligibility(node)];
    checks.extend(check_health(std::slice::from_ref(node)));
    checks.push(match node.version.as_str() {
        version if version == coordinator_version => HostCheck::ok("version", version),
        version => HostCheck::warn(
            "version",
            format!("the agent is {version}, the coordinator is {coordinator_version}"),
            "a skew of one version is supported; install the same version everywhere",
        ),
    });

    checks.push(match (node.orphans.len(), node.orphans.first()) {
        (0, _) => HostCheck::ok("orphans", "no orphaned workers"),
        (orphans, first) => HostCheck::warn(
            "orphans",
            format!(
                "{}, e.g. {}",
                count(orphans as u64, "orphaned worker"),
                first.cloned().unwrap_or_default()
            ),
            format!("`runyard nodes get {name}` lists them; `runyard nodes stop-orphan {name} WORKER` stops one"),
        ),
    });

    checks.push(check_address(node));
    checks.extend(check_connectivity(node));
    checks
}

fn check_address(node: &v1::Node) -> HostCheck {
    if node.address.is_empty() {
        HostCheck::warn(
            "address",
            "no address advertised, so it cannot join multi-node gangs",
            "start its agent with --advertise HOST",
        )
    } else if node.behind_nat && node.networks.is_empty() {
        HostCheck::warn(
            "address",
            format!(
                "{}, behind NAT: it can form gangs only with nodes behind the same NAT",
                node.address
            ),
            "start its agent with --network NAME, using the same name on all nodes that can reach each other",
        )
    } else {
        HostCheck::ok("address", node.address.clone())
    }
}

/// Checks whether gangs can span this node and others, based on the agents' connectivity probes.
/// Returns `None` if there is no result yet.
fn check_connectivity(node: &v1::Node) -> Option<HostCheck> {
    const NAME: &str = "other nodes";
    let speed = node.link_bytes_per_second;
    let unreachable_reason = node.apart.first();
    match (unreachable_reason, node.link_slow.as_str()) {
        (Some(reason), _) => Some(HostCheck::warn(
            NAME,
            format!("excluded from multi-node gangs: {reason}"),
            "allow all ports between the nodes, or start each agent with a --network shared only by nodes \
             that can reach each other",
        )),
        (None, "") => (speed > 0).then(|| HostCheck::ok(NAME, format!("{}/s", bytes(speed)))),
        (None, slow_link) => Some(HostCheck::warn(
            NAME,
            slow_link,
            "check cables, ports and switches; `ethtool` shows a port's negotiated speed",
        )),
    }
}

fn check_liveness(node: &v1::Node, now_ms: u64) -> HostCheck {
    let seen = match node.last_seen_ms {
        0 => "never seen".to_owned(),
        seen_ms => format!("last seen {} ago", age(now_ms, seen_ms)),
    };
    if node.liveness == Liveness::Ready {
        return HostCheck::ok("liveness", seen);
    }
    if node.gone {
        let remedy = "start another job on its host, or remove it with `runyard nodes rm`";
        return HostCheck::fail("liveness", format!("gone: its job has ended, {seen}"), remedy);
    }
    HostCheck::fail(
        "liveness",
        format!("{}, {seen}", node.liveness),
        "check that its agent is running (`systemctl status runyard-agent` on the node) and can reach \
         the coordinators",
    )
}

fn check_eligibility(node: &v1::Node) -> HostCheck {
    let reason = if node.reason.is_empty() { String::new() } else { format!(" ({})", node.reason) };
    if node.eligibility == EligibilityStatus::Open {
        return HostCheck::ok("eligibility", &node.eligibility);
    }
    HostCheck::warn(
        "eligibility",
        format!("{}{reason}: it accepts no new work", node.eligibility),
        format!("run `runyard nodes uncordon {}` to resume scheduling", node.name),
    )
}

/// Returns a warning for each problem that ready nodes have, such as an outdated agent.
pub(super) fn check_health(nodes: &[v1::Node]) -> Vec<HostCheck> {
    let mut names_by_problem: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        if node.liveness == Liveness::Ready && !is_healthy(&node.health) {
            names_by_problem.entry(&node.health).or_default().push(&node.name);
        }
    }

    let warning = |(problem, names): (&str, Vec<&str>)| {
        let finding = format!("{}: {problem}", names.join(", "));
        HostCheck::warn("health", finding, "run `runyard nodes get NAME` for details")
    };
    names_by_problem.into_iter().map(warning).collect()
}

fn check_isolation(node: &v1::Node) -> HostCheck {
    // The agent includes `WEAKER` in its report when its isolation guarantees are reduced.
    match (node.isolation.is_empty(), !node.isolation.contains("WEAKER")) {
        (true, _) => {
            HostCheck::warn("isolation", "not reported yet", "check again once the agent is ready")
        }
        (false, true) => HostCheck::ok("isolation", node.isolation.clone()),
        (false, false) => HostCheck::warn(
            "isolation",
            node.isolation.clone(),
            "run the agent as root, or allow user namespaces and delegate a cgroup to it",
        ),
    }
}

fn check_devices(node: &v1::Node) -> Vec<HostCheck> {
    let simulated = node.devices.iter().filter(|device| device.simulated).count();
    let mut checks = Vec::new();
    for device in &node.devices {
        if !is_healthy(&device.health) {
            checks.push(HostCheck::fail(
                "device",
                format!("{} {} ({}): {}", device.index, device.model, device.uuid, device.health),
                "the GPU gets no work until it is healthy; check the driver's log on the host",
            ));
        }
    }

    if checks.is_empty() {
        checks.push(match (node.devices.len(), simulated) {
            (0, _) => HostCheck::warn(
                "devices",
                "no GPUs reported",
                "check that `nvidia-smi -L` lists them on the node, and that the agent can load libnvidia-ml",
            ),
            (1, 0) => HostCheck::ok("devices", "1 GPU, healthy"),
            (1, _) => HostCheck::ok("devices", "1 GPU, simulated"),
            (count, 0) => HostCheck::ok("devices", format!("{count} GPUs, all healthy")),
            (count, simulated) => {
                HostCheck::ok("devices", format!("{count} GPUs, {simulated} of them simulated"))
            }
        });
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrong(node: &v1::Node) -> Vec<String> {
        let all =
            coordinator_checks(node, "1.0", 20_000).into_iter().chain([check_isolation(node)]);
        let bad = all.chain(check_devices(node)).filter(|check| check.state != "ok");
        bad.map(|check| check.name).collect()
    }

    #[test]
    fn ready_nodes_with_the_same_problem_share_a_warning() {
        let old = "its agent has version 0.5.0, and the minimum is 0.6.0";
        let nodes =
            [("a", "ready", old), ("b", "ready", ""), ("c", "lost", old), ("d", "ready", old)];
        let nodes = nodes.map(|(name, liveness, health)| v1::Node {
            name: name.into(),
            liveness: liveness.into(),
            health: health.into(),
            ..Default::default()
        });

        let findings: Vec<_> = check_health(&nodes).into_iter().map(|check| check.found).collect();
        assert_eq!(findings, [format!("a, d: {old}")]);
        assert!(wrong(&nodes[0]).contains(&"health".to_owned()));
    }

    #[test]
    fn doctor_distinguishes_healthy_and_unhealthy_node() {
        let mut node = v1::Node {
            name: "gpu-01".into(),
            liveness: "ready".into(),
            eligibility: "open".into(),
            version: "1.0".into(),
            isolation: "process: PID namespace, cgroup v2".into(),
            address: "10.0.0.1".into(),
            last_seen_ms: 19_000,
            devices: vec![v1::Device { model: "H100".into(), ..Default::default() }],
            ..Default::default()
        };
        assert!(wrong(&node).is_empty(), "{:?}", wrong(&node));
        node.liveness = "unreachable".into();
        node.eligibility = "cordoned".into();
        node.isolation = "process; WEAKER: no PID namespace and no cgroup here".into();
        node.orphans = vec!["d-1/train.1:0".into()];
        node.devices[0].health = "XID 79".into();
        assert_eq!(wrong(&node), ["liveness", "eligibility", "orphans", "isolation", "device"]);
        let found =
            |node: &v1::Node| check_connectivity(node).map(|check| (check.state, check.found));
        assert_eq!(found(&node), None, "nobody has tried");
        node.link_bytes_per_second = 118_000_000;
        assert_eq!(found(&node).expect("tried").0, "ok");
        node.apart = vec!["gpu-02 cannot reach it".into()];
        let expected =
            ("warn".into(), "excluded from multi-node gangs: gpu-02 cannot reach it".into());
        assert_eq!(found(&node), Some(expected));
    }
}
