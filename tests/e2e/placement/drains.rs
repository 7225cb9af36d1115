//! Tests `nodes drain` with work that saves no checkpoints.

use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::*;

const PIPELINE: &str = r#"version: 3
name: long
stages:
  a:
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    retry: 0
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// Submits the pipeline and waits until it is running. Returns the run and its node.
fn begin(cluster: &Cluster) -> (String, String) {
    let folder = cluster.folder("long");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(PIPELINE))]);
    let said = cluster.cli(&folder, &["run", "--wait-for", "running"]).exits(0);
    let run = said.stdout.trim().to_owned();
    let node = node_of(&cluster.run(&run).expect("a run")).to_owned();
    (run, node)
}

#[test]
fn work_remaining_at_drain_deadline_is_rescheduled_elsewhere() {
    let cluster = Cluster::builder(BINARY).start();
    let (run, node) = begin(&cluster);
    let asked = Instant::now();
    let drain = ["nodes", "drain", &node, "--deadline", "6s", "--wait"];
    let said = cluster.cli(cluster.root(), &drain).exits(0).stderr;
    assert!(asked.elapsed() >= Duration::from_secs(6), "it had no time: {said}");
    assert!(
        said.contains(&format!("waiting for {run}/a.1")) && said.contains("is drained"),
        "{said}"
    );
    cluster.hold().release();
    let over = cluster.wait_over(&run, OVER);
    let attempts = &over["stages"][0]["tasks"][0]["attempts"];
    assert_eq!((&over["state"], attempts.as_array().map(Vec::len)), (&"succeeded".into(), Some(2)));
    assert_eq!(attempts[0]["reason"], format!("node {node} is being drained"), "{over}");
    assert_ne!(attempts[1]["workers"][0]["node"], node.as_str(), "{over}");
}

#[test]
fn interrupting_drain_wait_does_not_cancel_the_drain() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let (run, node) = begin(&cluster);
    let waits = cluster.cli_begun(cluster.root(), &["nodes", "drain", &node, "--wait"]);
    let pid = waits.id();
    wait_for("it to listen for Ctrl-C", OVER, || {
        let status = fs_err::read_to_string(format!("/proc/{pid}/status"));
        let status = status.map_err(|error| error.to_string())?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).expect("a mask");
        let caught = u64::from_str_radix(caught.trim(), 16).expect("a number");
        let listens = caught & 1 << (Signal::SIGINT as u32 - 1) != 0;
        if listens { Ok(()) } else { Err(status) }
    });
    kill(Pid::from_raw(pid.cast_signed()), Signal::SIGINT).expect("it lives");
    let said = waits.wait_with_output();
    let told = String::from_utf8_lossy(&said.stderr);
    assert_eq!(said.status.code(), Some(130), "{told}");
    assert!(told.contains(&format!("{node} is still draining")), "{told}");
    let shown = cluster.cli(cluster.root(), &["nodes", "get", &node, "-o", "json"]).exits(0).json();
    assert_eq!(shown["eligibility"], "draining", "{shown}");
    assert_eq!(cluster.run(&run).expect("a run")["state"], "running");
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
}
