//! Tests that two users share simulated GPUs: the order of the queue, and trials that give GPUs back.

use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

const BACKLOG: &str = r#"version: 3
name: backlog
stages:
  work:
    run: while [ ! -e hold/go ] && [ ! -e "hold/go-$N" ]; do sleep 0.1; done
    env: { N: "${{ matrix.n }}" }
    matrix: { axes: { n: [0, 1, 2, 3] } }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    resources: { gpu: 1, cpu: 0.5 }
    cache: false
"#;

const SWEEP: &str = r#"version: 3
name: search
stages:
  train:
    run: sh train.sh
    checkpoint: { path: ckpt/, grace: 1m }
    resources: { gpu: 1, cpu: 0.5 }
    tune:
      metric: { name: loss, goal: min }
      parameters: { x: { min: 0.0, max: 1.0 } }
      trials: 2
      parallel: 2
"#;

/// Runs until it is asked for a checkpoint.
const TRAIN: &str = "trap 'exit 9' USR1\nwhile true; do sleep 0.1; done\n";

const QUICK: &str = "version: 3\nname: quick\nstages:\n  now: { run: 'true', cache: false, resources: { gpu: 1, cpu: 0.5 } }\n";

/// Submits a pipeline as the user of `token`, or else as the admin.
fn submit(cluster: &Cluster, name: &str, pipeline: &str, token: Option<&str>) -> String {
    let folder = cluster.folder(name);
    write_files(&folder, &[("runyard.yaml", pipeline), ("train.sh", TRAIN)]);
    let mut command = cluster.command(&folder, &["run", "-d"]);
    command.envs(token.map(|token| ("RUNYARD_TOKEN", token)));
    let output = command.output().expect("the binary starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Waits until `count` tasks of the run's first stage satisfy `is_counted`.
#[track_caller]
fn wait_tasks(cluster: &Cluster, run: &str, count: usize, is_counted: impl Fn(&Value) -> bool) {
    wait_for(&format!("{count} tasks of {run}"), OVER, || {
        let now = cluster.run(run)?;
        let tasks = now["stages"][0]["tasks"].as_array().into_iter().flatten();
        if tasks.filter(|task| is_counted(task)).count() == count {
            Ok(())
        } else {
            Err(now.to_string())
        }
    });
}

#[test]
fn newcomer_passes_a_backlog_and_takes_a_gpu_from_a_sweep() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let cli = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);
    cli(&["user", "set", "bob", "--role", "submitter", "--project", "default"]);
    let made = cli(&["token", "create", "user", "bob", "-o", "json"]).json();
    let bob = made["token"].as_str();
    let is_queued = |task: &Value| task["state"] == "queued";
    let is_placed = |task: &Value| task["attempts"][0].is_object();

    // Only the first task of the backlog ends. Any other that got its GPU would keep it.
    let hold = cluster.hold();
    let backlog = submit(&cluster, "backlog", &hold.named_in(BACKLOG), None);
    wait_tasks(&cluster, &backlog, 2, is_placed);
    wait_tasks(&cluster, &backlog, 2, is_queued);
    let first = submit(&cluster, "first", QUICK, bob);
    wait_tasks(&cluster, &first, 1, is_queued);
    fs_err::write(hold.named_in("HOLD/go-0"), "").expect("a file");
    assert_eq!(cluster.wait_over(&first, OVER)["state"], "succeeded");
    hold.release();
    assert_eq!(cluster.wait_over(&backlog, OVER)["state"], "succeeded");
    assert!(!cli(&["events", &backlog]).stdout.contains("preempted"));

    // The trials never end by themselves.
    let sweep = submit(&cluster, "sweep", SWEEP, None);
    wait_tasks(&cluster, &sweep, 2, is_placed);
    let second = submit(&cluster, "second", QUICK, bob);
    assert_eq!(cluster.wait_over(&second, OVER)["state"], "succeeded");
    wait_tasks(&cluster, &sweep, 1, |task| task["attempts"][1].is_object());
    let events = cli(&["events", &sweep]).stdout;
    let explained = format!("preempted by {second}/now, whose owner is below their fair share");
    let preemptions = events.lines().filter(|line| line.contains("attempt.preempted"));
    assert_eq!(preemptions.filter(|line| line.contains(&explained)).count(), 1, "{events}");
    cli(&["cancel", &sweep]);
}
