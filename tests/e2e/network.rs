//! Tests network faults between coordinators and agents, each on its own host (F13 to F16, F27).

mod absent_nodes;
mod asymmetric;
mod closed_by_default;
mod lossy;
mod nat_and_proxy;
mod partition;
mod slow;
mod transparent_failover;
mod unreachable_pairs;

use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{HaCluster, HaClusterOptions, TestNetwork, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

const SHORT: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello }\n";

/// A pipeline that holds a node's GPU until the test releases it.
const LONG: &str = r#"version: 3
name: long
stages:
  count:
    run: |
      i=0
      while [ ! -e hold/go ]; do i=$((i+1)); echo "line $i"; sleep 0.1; done
      mkdir out
      head -c 1000000 /dev/urandom > out/noise
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { made: out }
    resources: { gpu: 1 }
"#;

/// Starts a cluster of three coordinators on `network`.
fn start(network: TestNetwork, agents: u32) -> HaCluster {
    let surroundings = HaClusterOptions { network: Some(network), ..HaClusterOptions::default() };
    HaCluster::start_in(surroundings, BINARY, 3, agents)
}

fn repository(group: &HaCluster, name: &str, pipeline: &str) -> PathBuf {
    let folder = group.folder(name);
    write_files(&folder, &[("runyard.yaml", &group.hold().named_in(pipeline))]);
    folder
}

/// Returns all coordinators except `but`.
fn others(group: &HaCluster, but: &str) -> Vec<String> {
    group.names().into_iter().filter(|name| name != but).collect()
}

/// Returns all coordinators and the single agent.
fn hosts(group: &HaCluster) -> Vec<String> {
    group.names().into_iter().chain(["node-1".to_owned()]).collect()
}

/// Asserts that a single-task run succeeded in one attempt, with no gap in its log.
#[track_caller]
fn done_in_one_go(group: &HaCluster, run: &str) {
    let done = group.wait_state(run, "succeeded");
    let attempts = done["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "nothing was started again: {done}");
    no_gap(&group.cli(group.root(), &["logs", run, "--no-follow"]).exits(0).stdout);
}

/// Asserts that the log of [`LONG`] contains each line exactly once.
#[track_caller]
fn no_gap(text: &str) {
    assert!(!text.is_empty());
    for (at, line) in text.lines().enumerate() {
        assert!(line.ends_with(&format!("line {}", at + 1)), "no gap: {line} is line {}", at + 1);
    }
}

/// Returns each node's name and liveness.
fn nodes(group: &HaCluster) -> Result<Vec<(String, String)>, String> {
    let said = group.cli(group.root(), &["nodes", "ls", "-o", "json"]);
    if said.code != Some(0) {
        return Err(said.to_string());
    }
    let items = said.json()["items"].as_array().cloned().unwrap_or_default();
    let text = |node: &Value, key: &str| node[key].as_str().unwrap_or_default().to_owned();
    Ok(items.iter().map(|node| (text(node, "name"), text(node, "liveness"))).collect())
}

/// Asserts that the single node was never declared lost.
#[track_caller]
fn never_lost(group: &HaCluster) {
    let events = group.cli(group.root(), &["events", "node-1", "-o", "json"]).exits(0);
    assert!(!events.stdout.contains("\"lost\""), "{events}");
}

#[track_caller]
fn wait_ready(group: &HaCluster) {
    wait_for("all nodes to be ready", OVER, || {
        let nodes = nodes(group)?;
        let is_ready = nodes.iter().all(|(_, liveness)| liveness == "ready");
        if is_ready { Ok(()) } else { Err(format!("{nodes:?}")) }
    });
}
