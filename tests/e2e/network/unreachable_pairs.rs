//! Tests hosts that reach the coordinators but not each other: no gang spans them, and the reason
//! is reported.

use runyard_harness::{HaCluster, HaClusterOptions, wait_for, with_network};

use super::{BINARY, OVER, repository};

const PAIR: &str = "version: 3\nname: pair\nstages:\n  train: { run: 'true', nodes: 2 }\n";

#[test]
#[ignore = "long: waits for several rounds of connectivity probes"]
fn gang_waits_and_reports_why_while_firewall_separates_its_hosts() {
    with_network(|mut network| {
        let hosts = ["node-1", "node-2"].map(|host| network.plug_in(host));
        network.cut("node-1", "node-2");
        let surroundings =
            HaClusterOptions { network: Some(network), ..HaClusterOptions::default() };
        let group = HaCluster::start_in(surroundings, BINARY, 1, 2);
        let says = |words: &[&str], what: &str| {
            wait_for(&format!("`{}` to say why", words.join(" ")), OVER, || {
                let said = group.cli(group.root(), words);
                if said.stdout.contains(what) { Ok(()) } else { Err(said.to_string()) }
            });
        };
        let why = format!("node-1 cannot reach it at {}: timed out after", hosts[1]);
        says(&["events", "node-2"], &format!("is excluded from gangs: {why}"));
        says(&["nodes", "get", "node-2"], &format!("excluded from multi-node gangs: {why}"));
        let run = group.submit(&repository(&group, "pair", PAIR));
        says(&["why", &run, "-o", "json"], &format!("excluded from gangs because {why}"));

        // Connectivity is probed again automatically.
        group.network().heal();
        group.wait_state(&run, "succeeded");
    });
}
