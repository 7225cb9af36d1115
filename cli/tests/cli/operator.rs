//! Tests of operator tasks: reading agent logs, checking hosts remotely, and confirming
//! irreversible actions.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use runyard_harness::{Cluster, scaled_timeout, wait_for, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(120);

/// One stage that finishes and one that keeps running.
const PIPELINE: &str = "version: 3\nname: two\ndefaults: { resources: { cpu: 0.1 } }\nstages:\n  \
                        short: { run: \"true\" }\n  long:\n    run: sleep 600\n    needs: short\n    \
                        resources: { gpu: 1, cpu: 0.1 }\n";

#[test]
fn agent_log_and_host_state_are_available_remotely() {
    let mut cluster = Cluster::builder(BINARY).agents(2).gpus(1).start();
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", PIPELINE)]);
    let run = cluster.cli(&folder, &["run", "--wait-for", "running"]).exits(0).stdout;
    let run = run.trim();
    let cli = |args: &[&str]| cluster.cli(&folder, args);

    // GPU metrics are available while the run holds a GPU.
    let devices = wait_for("readings of its device", PATIENCE, || {
        let told = cli(&["metrics", run, "--gpu", "-o", "json"]).json()["devices"].clone();
        if told[0]["samples"][1].is_object() { Ok(told) } else { Err(told.to_string()) }
    });
    assert_eq!(devices.as_array().expect("a list").len(), 1, "{devices}");
    let shown = cli(&["metrics", run, "--gpu"]).exits(0);
    assert!(shown.stdout.contains(['▁', '█']), "a line of how it went: {shown}");

    let of_node = cli(&["logs", "--system", "node-2"]).exits(0);
    assert!(of_node.stdout.contains("agent started") && of_node.stdout.contains("node-2"));
    // The log contains neither the join token nor the private key.
    for secret in ["ry1.", "PRIVATE KEY"] {
        assert!(!of_node.stdout.contains(secret), "{secret} in {of_node}");
    }
    let last = cli(&["logs", "--system", "node-2", "--tail", "1"]).exits(0);
    assert_eq!(last.stdout.lines().count(), 1, "{last}");

    // A task's name selects the agent that ran its worker.
    let described = cluster.run(run).expect("a run");
    let node = described["stages"][0]["tasks"][0]["attempts"][0]["workers"][0]["node"].clone();
    let node = node.as_str().expect("it was placed");
    let of_task = cli(&["logs", "--system", &format!("{run}/short"), "-o", "jsonl"]).exits(0);
    let first = of_task.stdout.lines().next().expect("a record");
    let first: serde_json::Value = serde_json::from_str(first).expect("JSON");
    assert_eq!(first["worker"], node, "{first}");
    let nobody = cli(&["logs", "--system", "no-such"]).exits(5);
    assert!(nobody.stderr.contains("no-such") && nobody.stderr.contains("nodes ls"), "{nobody}");

    let checked = cli(&["doctor", "--node", "node-2", "-o", "json"]);
    let names: Vec<String> = checked.json()["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|check| check["name"].as_str().unwrap_or_default().to_owned())
        .collect();
    for name in ["liveness", "isolation", "GPUs", "python", "disk", "shared memory", "clock"] {
        assert!(names.iter().any(|one| one == name), "{name} is missing in {names:?}");
    }

    cluster.kill("node-2");
    cluster.wait_nodes("ready", 1);
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    let gone = cli(&["logs", "--system", "node-2"]).exits(6);
    assert!(gone.stderr.contains("node-2 is not connected"), "{gone}");
    let gone = cli(&["doctor", "--node", "node-2"]).exits(1);
    assert!(gone.stdout.contains("cannot run host checks"), "{gone}");
}

#[test]
fn run_wait_for_returns_on_state_or_timeout() {
    // One GPU per run, because the long stages never release theirs.
    let cluster = Cluster::builder(BINARY).agents(1).gpus(4).start();
    let folder = cluster.folder("repository");
    let fails = PIPELINE.replace("sleep 600", "exit 3");
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("fails.yaml", &fails)]);

    let running = cluster.cli(&folder, &["run", "--wait-for", "running"]).exits(0);
    assert_eq!(running.stdout, "two-1\n", "its name, to go on with: {running}");
    let late = cluster.cli(&folder, &["run", "--wait-for", "succeeded", "--timeout", "2s"]);
    let late = late.exits(8);
    assert_eq!(late.stdout, "two-2\n");
    assert!(late.stderr.contains("runyard watch two-2"), "{late}");
    let watched = ["watch", "two-2", "--wait-for", "ended", "--timeout", "1s"];
    cluster.cli(&folder, &watched).exits(8);
    let never = cluster.cli(&folder, &["run", "-f", "fails.yaml", "--wait-for", "succeeded"]);
    let never = never.exits(1);
    assert!(
        never.stderr.contains("finished in state failed without reaching succeeded"),
        "{never}"
    );
    let told = cluster.cli(&folder, &["run", "--wait-for", "running", "-o", "json"]).exits(0);
    assert_eq!(told.json()["name"], "two-4", "{told}");
}

#[test]
fn irreversible_commands_prompt_only_on_a_terminal() {
    let mut cluster = Cluster::builder(BINARY).agents(2).start();
    let root = cluster.root().to_owned();
    let eve = ["user", "set", "eve", "--role", "viewer", "--all-projects"];
    cluster.cli(&root, &eve).exits(0);
    let made = cluster.cli(&root, &["token", "create", "user", "eve", "-o", "json"]).exits(0);
    let id = made.json()["id"].as_str().expect("an id").to_owned();
    cluster.kill("node-2");
    let revoke = ["token", "revoke", id.as_str()];
    let remove = ["nodes", "rm", "node-2", "--force"];
    for call in [&revoke[..], &remove[..]] {
        let declined = cluster.cli_typed(&root, call, "\n").exits(2);
        let named = declined.stderr.contains(call[2]) && declined.stderr.contains("[y/N]");
        assert!(named && declined.stderr.contains("nothing was changed"), "{declined}");
        let silent: Vec<&str> = call.iter().chain(&["--no-input"]).copied().collect();
        cluster.cli_typed(&root, &silent, "").exits(3);
    }
    let tokens = cluster.cli(&root, &["token", "ls", "-o", "json"]).exits(0).json();
    let eve = tokens["items"].as_array().expect("a list").iter().find(|one| one["id"] == id);
    assert_eq!(eve.expect("it is listed")["revoked"], false, "{tokens}");

    cluster.cli_typed(&root, &revoke, "y\n").exits(0);
    // Without a terminal there is no prompt.
    cluster.cli(&root, &remove).exits(0);
    wait_for("the node to be gone", PATIENCE, || {
        let nodes = cluster.cli(&root, &["nodes", "ls", "-q"]);
        if nodes.stdout.contains("node-2") { Err(nodes.to_string()) } else { Ok(()) }
    });
}

#[test]
fn the_logs_of_tasks_that_run_at_once_are_followed_at_once() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("repository");
    let both = "version: 3\nname: both\ndefaults: { resources: { cpu: 0.1 } }\nstages:\n  t:\n    \
                run: echo here; sleep 600\n    matrix: { axes: { n: [0, 1] } }\n";
    write_files(&folder, &[("runyard.yaml", both)]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout;
    let mut following = cluster.cli_begun(&folder, &["logs", run.trim()]);
    let lines = BufReader::new(following.stdout.take().expect("piped")).lines();
    let (send, told) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        lines.map_while(Result::ok).for_each(|line| drop(send.send(line)));
    });
    let mut seen: Vec<String> = (0..2)
        .map(|_| {
            told.recv_timeout(scaled_timeout(PATIENCE)).expect("a line of each, though none ends")
        })
        .collect();
    seen.sort();
    assert_eq!(seen, ["t[0] │ here", "t[1] │ here"]);
    following.kill().expect("it follows still");
    following.wait().expect("it ends");
}
