//! Tests a gang that one leader places and the next leader starts.

use runyard_harness::{HaClusterOptions, write_script};
use serde_json::Value;

use super::*;

/// A gang whose worker fails if it starts while the other worker is still held.
const GANG: &str = r#"version: 3
name: gang
stages:
  train:
    nodes: 2
    run: test -e hold/go && echo "rank $NODE_RANK began"
    python: requirements.txt
    resources: { gpu: 1 }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// A `python3` wrapper that blocks until the test releases it or ends. This stalls preparation,
/// because an environment is only prepared after its interpreter has been probed.
const HELD_PYTHON: &str = r#"#!/bin/sh
while [ -e "$0" ] && [ ! -e "HOLD/go" ]; do sleep 0.1; done
PATH=${PATH#*:}
exec python3 "$@"
"#;

fn attempts(run: &Value) -> &[Value] {
    run["stages"][0]["tasks"][0]["attempts"].as_array().map_or(&[], Vec::as_slice)
}

/// Waits until the worker on `node-1` is prepared, and the other one is not.
#[track_caller]
fn wait_half_prepared(group: &HaCluster, run: &str) {
    wait_for("one worker of two to be prepared", OVER, || {
        let said = group.cli(group.root(), &["describe", run, "-o", "json"]).exits(0).json();
        let workers = attempts(&said).iter().filter_map(|one| one["workers"].as_array()).flatten();
        let mut phases: Vec<_> =
            workers.filter_map(|one| one["node"].as_str().zip(one["phase"].as_str())).collect();
        phases.sort_unstable();
        let is_so =
            matches!(phases[..], [("node-1", "prepared"), ("node-2", "placed" | "preparing")]);
        if is_so { Ok(()) } else { Err(said.to_string()) }
    });
}

/// Returns what is reserved on each node: milli-CPUs, GPUs and worker slots.
fn reserved(group: &HaCluster) -> [(u64, usize, usize); 2] {
    ["node-1", "node-2"].map(|name| {
        let node = group.cli(group.root(), &["nodes", "get", name, "-o", "json"]).exits(0).json();
        let list = |key: &str| node[key].as_array().expect("a list");
        let held = list("devices").iter().filter(|device| device["held_by"] != "").count();
        (node["cpu_milli_used"].as_u64().expect("a number"), held, list("workers").len())
    })
}

#[test]
#[ignore = "long: the state's `gangs` tests and `cluster::f12_f17_run_log_*` cover the rules"]
fn f43_gang_runs_exactly_once_when_leader_dies_during_preparation() {
    let programs = tempfile::tempdir().expect("a folder");
    let path = runyard_testkit::path_with_python().into_string().expect("text");
    let path = format!("{}/{{node}}:{path}", programs.path().display());
    let surroundings = HaClusterOptions {
        agents_env: [("PATH".to_owned(), path)].into(),
        ..HaClusterOptions::default()
    };
    let mut group = HaCluster::start_in(surroundings, BINARY, 3, 2);
    let (hold, folder) = (group.hold(), group.folder("gang"));
    write_script(&programs.path().join("node-2/python3"), &hold.named_in(HELD_PYTHON));
    write_files(&folder, &[("runyard.yaml", &hold.named_in(GANG)), ("requirements.txt", "")]);
    let run = group.submit(&folder);
    wait_half_prepared(&group, &run);

    let killed = group.leader();
    group.kill(&killed);
    // Only agents know their cache contents, so `cache ls` needs their sessions.
    wait_for("both agents to answer the next leader", OVER, || {
        let said = group.cli(group.root(), &["cache", "ls"]);
        if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
    });
    wait_half_prepared(&group, &run);
    assert_eq!(reserved(&group), [(1_000, 1, 1); 2], "it has its place, and no second one");

    hold.release();
    let over = group.wait_state(&run, "succeeded");
    assert_eq!(attempts(&over).len(), 1, "{over}");
    let log = group.cli(group.root(), &["logs", &run, "--follow"]).exits(0).stdout;
    let begun = [0, 1].map(|rank| log.matches(&format!("rank {rank} began")).count());
    assert_eq!(begun, [1, 1], "{log}");
    wait_for("all to be given back", OVER, || match reserved(&group) {
        [(0, 0, 0), (0, 0, 0)] => Ok(()),
        left => Err(format!("{left:?}")),
    });
}
