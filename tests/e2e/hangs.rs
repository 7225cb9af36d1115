//! Tests that hangs are detected, diagnosed and retried, and that a failed gang shows its cause.

mod first_failure;
mod pytorch;

use std::path::PathBuf;
use std::time::Duration;

use runyard_harness::{HaCluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(180);

/// Writes a pipeline whose only stage has the keys in `stage`, and returns its directory.
fn repository(cluster: &HaCluster, name: &str, stage: &str) -> PathBuf {
    let hold = cluster.hold().named_in("inputs: { hold: { from: 'mount:HOLD', at: hold } }");
    let pipeline = format!(
        "version: 3\nname: {name}\nstages:\n  train: {{ cache: false, {hold}, {stage} }}\n"
    );
    let folder = cluster.folder(name);
    let files = [
        ("runyard.yaml", pipeline.as_str()),
        ("plain.py", include_str!("hangs/plain.py")),
        ("spawn.py", include_str!("hangs/spawn.py")),
        ("train.py", include_str!("hangs/train.py")),
    ];
    write_files(&folder, &files);
    folder
}

fn submit(cluster: &HaCluster, name: &str, stage: &str) -> String {
    cluster.submit(&repository(cluster, name, stage))
}

fn output(cluster: &HaCluster, arguments: &[&str]) -> String {
    cluster.cli(cluster.root(), arguments).exits(0).stdout
}

/// Waits until a command prints `text`, and returns its output.
#[track_caller]
fn wait_output(cluster: &HaCluster, arguments: &[&str], text: &str) -> String {
    wait_for(&format!("{arguments:?} to print `{text}`"), OVER, || {
        let result = cluster.cli(cluster.root(), arguments);
        if result.stdout.contains(text) { Ok(result.stdout) } else { Err(result.to_string()) }
    })
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in:\n{text}");
    }
}

fn attempts(cluster: &HaCluster, run: &str) -> Vec<Value> {
    let run = cluster.cli(cluster.root(), &["describe", run, "-o", "json"]).exits(0).json();
    run["stages"][0]["tasks"][0]["attempts"].as_array().cloned().unwrap_or_default()
}

/// Returns an attempt's nodes in rank order.
fn nodes(attempt: &Value) -> Vec<&str> {
    let workers = attempt["workers"].as_array().expect("workers");
    workers.iter().map(|worker| worker["node"].as_str().expect("a node")).collect()
}

const RETRY: &str = "hang-after: { after: 5s, then: retry }";

#[test]
fn stopped_rank_is_named_and_the_retry_avoids_its_node() {
    let cluster = HaCluster::start(BINARY, 1, 3);
    let stage = format!("run: python3 -S plain.py stop-once, nodes: 2, {RETRY}");
    let run = submit(&cluster, "stopped", &stage);
    cluster.wait_state(&run, "succeeded");
    let attempts = attempts(&cluster, &run);
    let blamed = nodes(&attempts[0])[1];
    assert!(!nodes(&attempts[1]).contains(&blamed), "{attempts:?}");
    let why = output(&cluster, &["why", &run]);
    assert_contains(&why, &["train.1 hung", &format!("rank 1 on {blamed} is stopped")]);
    assert!(why.contains("(plain.py:") || why.contains("py-spy"), "{why}");
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn retries_are_bounded_and_use_the_blamed_node_if_there_is_no_other() {
    let cluster = HaCluster::start(BINARY, 1, 2);
    let stage = format!("run: python3 plain.py stop, nodes: 2, retry: 1, {RETRY}");
    let run = submit(&cluster, "always", &stage);
    cluster.wait_state(&run, "error");
    assert_eq!(attempts(&cluster, &run).len(), 2);
    assert_contains(&output(&cluster, &["why", &run]), &["it hung: no progress for 5s: rank 1"]);
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn warning_survives_a_leader_change_and_clears_when_progress_resumes() {
    let mut cluster = HaCluster::start(BINARY, 3, 1);
    let run = submit(&cluster, "paused", "run: python3 plain.py pause, hang-after: 5s");
    wait_output(&cluster, &["ps"], "train hangs");
    wait_output(&cluster, &["describe", &run], "it hangs: no progress for 5s");
    cluster.kill(&cluster.leader());
    wait_output(&cluster, &["why", &run], "train.1 hangs");

    cluster.hold().release();
    let events = wait_output(&cluster, &["events", &run], "is making progress again");
    assert_contains(&events, &["hangs: no progress for 5s"]);
    wait_output(&cluster, &["why", &run], "hung, and then continued");
    assert!(!output(&cluster, &["ps"]).contains("hangs"));
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn any_progress_of_one_worker_keeps_a_gang_alive_across_restarts() {
    let mut cluster = HaCluster::start(BINARY, 1, 2);
    let gang = |cluster: &HaCluster, sign: &str, more: &str| {
        let stage = format!("run: python3 plain.py {sign}, nodes: 2, {more}");
        let run = submit(cluster, sign, &stage);
        wait_output(cluster, &["events", &run], "started");
        run
    };
    let signs =
        ["output", "metrics", "tensorboard", "mlflow", "checkpoint", "artifact", "heartbeat"];
    let keys = "hang-after: 8s, resources: { cpu: 0.1 }, outputs: { model: model.bin }";
    let busy = signs.map(|sign| gang(&cluster, sign, keys));
    for process in ["c1", "node-2"] {
        cluster.kill(process);
    }
    cluster.begin("c1");
    cluster.wait_voters(1);
    cluster.begin_agent("node-2");
    // Once this gang hangs, the others have had time to. Its GPU samples are not progress.
    let silent = gang(&cluster, "pause", "hang-after: 10s, resources: { cpu: 0.1, gpu: 1 }");
    wait_output(&cluster, &["why", &silent], "train.1 hangs");
    for run in busy {
        let why = cluster.cli(cluster.root(), &["why", &run, "-o", "json"]).exits(0).json();
        let why = &why["items"][0];
        assert!(why["state"] == "running" && why["hang"].is_null(), "{why}");
    }
}
