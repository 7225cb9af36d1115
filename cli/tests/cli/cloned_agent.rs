//! F29: an agent's directory is copied while a worker runs, and a second agent is started on the copy.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
/// Number of lines that the stage writes, one every 100 ms. The last is written after the duplicate
/// agent has been detected.
const LINES: usize = 200;
const PATIENCE: Duration = Duration::from_secs(120);
const PIPELINE: &str = r#"version: 3
name: long
stages:
  count:
    run: |
      i=0
      while [ $i -lt 199 ]; do i=$((i+1)); echo "line $i"; sleep 0.1; done
      while [ ! -e hold/go ]; do sleep 0.1; done
      echo "line 200"
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// A child process that is killed on drop.
struct Copy(Child);

impl Drop for Copy {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Builds the command for an agent named `node-1`.
fn agent(dir: &Path) -> Command {
    let mut command = Command::new(BINARY);
    command.args(["agent", "--node", "node-1", "--simulate-gpus", "2", "--dir"]).arg(dir);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

#[test]
#[ignore = "long: waits out the session takeover period"]
fn f29_cloned_agent_is_detected_and_original_worker_keeps_running() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("repository");
    let hold = cluster.hold();
    write_files(&folder, &[("runyard.yaml", &hold.named_in(PIPELINE))]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    wait_for("the stage to run", PATIENCE, || {
        let now = cluster.run(&run)?;
        let task = &now["stages"][0]["tasks"][0];
        if task["state"] == "running" { Ok(()) } else { Err(now.to_string()) }
    });

    // A copy of the whole directory on the same host is rejected before it can do harm.
    let (original, copied) = (cluster.agent_dir("node-1"), cluster.root().join("copied"));
    wait_for("a whole copy", PATIENCE, || {
        // `cp` fails if a file is replaced or removed during the copy, so retry.
        let _ = fs_err::remove_dir_all(&copied);
        let done = Command::new("cp").arg("-a").args([&original, &copied]).output();
        let done = done.expect("cp is there");
        let said = String::from_utf8_lossy(&done.stderr).into_owned();
        if done.status.success() { Ok(()) } else { Err(said) }
    });
    let refused = agent(&copied).stderr(Stdio::piped()).output().expect("the binary starts");
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && said.contains("is a copy of"), "{said}");

    // Copy only the identity, as on another host that has none of the original's workers.
    let elsewhere = cluster.folder("elsewhere");
    for file in ["identity.pem", "agent.json", "position"] {
        fs_err::copy(original.join(file), elsewhere.join(file)).expect("copied");
    }
    let copy = Copy(agent(&elsewhere).stderr(Stdio::null()).spawn().expect("the binary starts"));

    let node = wait_for("the node to be cordoned", PATIENCE, || {
        let said = cluster.cli(cluster.root(), &["nodes", "get", "node-1", "-o", "json"]).exits(0);
        let node = said.json();
        if node["eligibility"] == "cordoned" { Ok(node) } else { Err(node.to_string()) }
    });
    let text = node.to_string();
    assert!(text.contains("two agents claim to be this node"), "{text}");
    let events = cluster.cli(cluster.root(), &["events", "node-1"]).exits(0).stdout;
    let named = events.lines().find(|line| line.contains("two agents claim")).expect("an event");
    assert_eq!(named.matches("process ").count(), 2, "both are named: {named}");
    let now = cluster.run(&run).expect("it is known");
    assert_eq!(now["state"], "running", "nothing was stopped: {now}");
    drop(copy);

    hold.release();
    let over = cluster.wait_over(&run, PATIENCE);
    assert_eq!(over["state"], "succeeded", "{over}");
    let task = &over["stages"][0]["tasks"][0];
    assert_eq!(
        task["attempts"].as_array().map_or(0, Vec::len),
        1,
        "it was not tried again: {task}"
    );
    let log = cluster.cli(cluster.root(), &["logs", &run, "--no-follow"]).exits(0).stdout;
    let wanted: Vec<String> = (1..=LINES).map(|n| format!("line {n}")).collect();
    assert_eq!(log.lines().collect::<Vec<_>>(), wanted, "the log is whole");
}
