//! Tests upgrading the agents of several nodes while their workers keep running.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Child;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{
    HaCluster, ProcessSweeper, exclusive_host, program_copy, wait_for, write_files, write_script,
};
use serde_json::Value;

use super::{BINARY, OVER, next_version};

const NODES: [&str; 3] = ["gpu-1", "gpu-2", "gpu-3"];

/// Each task has its own node and counts until it is released.
const COUNT: &str = r#"version: 3
name: count
stages:
  work:
    run: |
      i=0
      while [ ! -e hold/go ]; do i=$((i+1)); echo "line $i"; sleep 0.1; done
    matrix: { axes: { part: [1, 2, 3] } }
    resources: { gpu: 1, cpu: 0.5 }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// A fake binary that reports a version but cannot run as an agent: it exits as if given invalid
/// flags.
const BAD: &str = "#!/bin/sh\n[ \"$1\" = version ] && exec echo '{\"client\": {\"version\": \"9.9.9\"}}'\nexit 3\n";

/// The test's hosts, each with its own binary.
struct Hosts {
    first: Vec<Child>,
    _sweeps: Vec<ProcessSweeper>,
}

impl Hosts {
    fn begin(group: &HaCluster) -> Self {
        let own = program_copy(Path::new(BINARY), group.root().join("program"));
        let (mut first, mut sweeps) = (Vec::new(), Vec::new());
        for node in NODES {
            let dir = group.home(node);
            fs_err::create_dir_all(&dir).expect("a folder");
            let program = program_of(group, node);
            fs_err::hard_link(&own, &program).expect("linked");
            sweeps.push(ProcessSweeper::of(&dir));
            first.push(group.begin_host(node, &program, &dir));
        }
        group.wait_nodes(NODES.len());
        Self { first, _sweeps: sweeps }
    }

    fn end(mut self) {
        for host in &self.first {
            kill(Pid::from_raw(host.id().cast_signed()), Signal::SIGTERM).expect("it lives");
        }
        for host in &mut self.first {
            assert!(host.wait().expect("it ends").success());
        }
    }
}

fn program_of(group: &HaCluster, node: &str) -> PathBuf {
    group.root().join(format!("runyard-{node}"))
}

/// Returns the cluster's view of each node, by name.
fn nodes(group: &HaCluster) -> BTreeMap<String, Value> {
    let said = group.cli(group.root(), &["nodes", "ls", "-o", "json"]).exits(0).json();
    let items = said["items"].as_array().expect("nodes").clone();
    let name = |node: &Value| node["name"].as_str().expect("a name").to_owned();
    items.into_iter().map(|node| (name(&node), node)).collect()
}

/// Returns the state of the latest upgrade and each node's progress in it.
fn steps(group: &HaCluster) -> (String, BTreeMap<String, String>) {
    let said = group.cli(group.root(), &["nodes", "upgrade", "status", "-o", "json"]).exits(0);
    let said = said.json();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let items = said["items"].as_array().expect("nodes").iter();
    (text(&said["state"]), items.map(|node| (text(&node["name"]), text(&node["state"]))).collect())
}

#[test]
#[ignore = "long: upgrades between two builds"]
fn f24_rolling_agent_upgrade_keeps_workers_and_halts_at_first_failure() {
    let _host = exclusive_host();
    let Some(next) = next_version() else { return };
    let group = HaCluster::start(BINARY, 1, 0);
    group.folder("hold");
    let hosts = Hosts::begin(&group);
    let folder = group.folder("count");
    write_files(&folder, &[("runyard.yaml", &group.hold().named_in(COUNT))]);
    let run = group.submit(&folder);
    let tasks = |run: &Value| run["stages"][0]["tasks"].as_array().expect("tasks").clone();
    wait_for("all nodes to work", OVER, || {
        let now = group.cli(group.root(), &["describe", &run, "-o", "json"]).exits(0).json();
        let running = tasks(&now).iter().filter(|task| task["state"] == "running").count();
        if running == NODES.len() { Ok(()) } else { Err(now.to_string()) }
    });

    // Upgrade to a binary that fails to start. The first node rolls back by itself, and the others
    // are left alone.
    let bad = group.root().join("bad");
    write_script(&bad, BAD);
    let old = fs_err::read(program_of(&group, NODES[0])).expect("read").len();
    let bad = bad.display().to_string();
    let upgrade = ["nodes", "upgrade", "--max-unavailable", "1", "--settle", "1s", "--to"];
    let said = group.cli(group.root(), &[&upgrade[..], &[&bad, "--within", "5s"]].concat());
    assert_eq!(said.code, Some(1), "{said}");
    for part in ["halted", "gpu-1", "failed to upgrade the agent"] {
        assert!(said.stderr.contains(part), "`{part}` is missing in {said}");
    }
    let (state, step) = steps(&group);
    assert_eq!(state, "halted");
    assert_eq!(step.values().collect::<Vec<_>>(), ["failed", "waiting", "waiting"], "{step:?}");
    group.wait_nodes(NODES.len());
    for node in NODES {
        let now = fs_err::read(program_of(&group, node)).expect("read").len();
        assert_eq!(now, old, "{node} has another program");
    }
    let version = |node: &Value| node["version"].as_str().unwrap_or_default().to_owned();
    assert!(nodes(&group).values().all(|node| version(node) == env!("CARGO_PKG_VERSION")));

    // Upgrade to a working binary, in two batches.
    let next = program_copy(&next, group.root().join("next")).display().to_string();
    let said = group.cli(group.root(), &[&upgrade[..], &[&next]].concat()).exits(0);
    assert!(said.stdout.contains("done"), "{said}");
    let (state, step) = steps(&group);
    assert_eq!((state.as_str(), step.len()), ("done", NODES.len()));
    assert!(step.values().all(|state| state == "done"), "{step:?}");
    let next = format!("{}+next", env!("CARGO_PKG_VERSION"));
    assert!(nodes(&group).values().all(|node| version(node) == next), "{:?}", nodes(&group));

    // Neither upgrade lost any work or log lines.
    group.hold().release();
    let done = group.wait_state(&run, "succeeded");
    for (number, task) in tasks(&done).iter().enumerate() {
        assert_eq!(task["attempts"].as_array().map(Vec::len), Some(1), "{done}");
        let name = format!("{run}/work[{number}]");
        let log = group.cli(group.root(), &["logs", &name, "--no-follow"]).exits(0).stdout;
        assert!(log.lines().count() > 10, "{log}");
        for (line, expected) in log.lines().zip(1..) {
            assert!(line.ends_with(&format!("line {expected}")), "{name}: {line}, not {expected}");
        }
    }
    hosts.end();
}
