//! Tests that a bucket that hangs delays only the work that needs it.

use std::time::Duration;

use runyard_harness::{
    FaultProxy, HaCluster, HaClusterOptions, ProxyFaults, S3Server, scored_model_pipeline,
    scored_model_rows, wait_for, write_files,
};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
/// Shorter than the time for which the S3 client waits and retries.
const PATIENCE: Duration = Duration::from_secs(55);

/// Its first stage holds a GPU until the barrier opens. Resolving the second reads the code.
const HOLDER: &str = r#"version: 3
name: holder
stages:
  first:
    resources: { cpu: 0.1, gpu: 1 }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    run: while [ ! -e hold/go ]; do sleep 0.1; done
  second: { needs: first, resources: { cpu: 0.1 }, run: "true" }
"#;

fn submit(cluster: &HaCluster, name: &str, pipeline: &str) -> String {
    let folder = cluster.folder(name);
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(pipeline))]);
    cluster.submit(&folder)
}

fn one_stage(name: &str) -> String {
    let stage = "{ resources: { cpu: 0.1, gpu: 1 }, run: 'true' }";
    format!("version: 3\nname: {name}\nstages:\n  work: {stage}\n")
}

/// Waits until the first task of `stage` satisfies `holds`.
#[track_caller]
fn wait_task(cluster: &HaCluster, run: &str, stage: &str, holds: impl Fn(&Value) -> bool) {
    wait_for(&format!("{run}/{stage}"), PATIENCE, || {
        let said = cluster.cli(cluster.root(), &["describe", run, "-o", "json"]);
        let run = if said.code == Some(0) { said.json() } else { Value::Null };
        let found = run["stages"].as_array().into_iter().flatten().find(|it| it["name"] == stage);
        found.filter(|it| holds(&it["tasks"][0])).map(drop).ok_or_else(|| said.to_string())
    });
}

#[test]
#[ignore = "long: takes more than 20 seconds"]
fn hung_bucket_stops_neither_a_failover_nor_scheduling_and_fails_no_task() {
    let Some(s3) = S3Server::minio() else { return };
    let proxy = FaultProxy::start(&s3, 1);
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), proxy.variables());
    let mut cluster = HaCluster::start_in(options, BINARY, 3, 1);
    let holder = submit(&cluster, "holder", HOLDER);
    wait_task(&cluster, &holder, "first", |task| task["state"] == "running");
    let holder_packs = s3.list("blobs/projects/default/packs/");
    let queued = submit(&cluster, "queued", &one_stage("queued"));
    wait_task(&cluster, &queued, "work", |task| task["state"] == "queued");

    // The new leader cannot take the store over, but admits a node and places work on it.
    proxy.hold();
    cluster.kill(&cluster.leader());
    cluster.leader();
    cluster.begin_agent("node-2");
    wait_task(&cluster, &queued, "work", |task| task["attempts"][0].is_object());
    proxy.release();
    cluster.wait_state(&queued, "succeeded");

    // Now only the packs with one run's code hang, which the new leader has not read.
    proxy.hold_matching(move |request| {
        holder_packs.iter().any(|it| request.target.contains(&it.key))
    });
    cluster.hold().release();
    wait_task(&cluster, &holder, "first", |task| task["state"] == "succeeded");
    let other = submit(&cluster, "other", &one_stage("other"));
    wait_task(&cluster, &other, "work", |task| task["state"] == "succeeded");
    proxy.release();
    cluster.wait_state(&holder, "succeeded");
}

#[test]
#[ignore = "long: every request may be delayed and repeated"]
fn gates_read_results_from_a_flaky_bucket_after_a_failover() {
    let Some(s3) = S3Server::garage() else { return };
    let proxy = FaultProxy::start(&s3, 2);
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), proxy.variables());
    let mut cluster = HaCluster::start_in(options, BINARY, 3, 1);
    let folder = cluster.folder("model");
    let pipeline = scored_model_pipeline("scored", "");
    write_files(&folder, &[("runyard.yaml", &pipeline), ("rows.csv", &scored_model_rows())]);
    cluster.wait_state(&cluster.submit(&folder), "succeeded");
    proxy.set_faults(ProxyFaults::flaky());
    cluster.kill(&cluster.leader());
    write_files(&folder, &[("notes", "another version")]);
    let said = cluster.cli(&folder, &["run", "-d", "-p", "kind=second"]).exits(0);
    cluster.wait_state(said.stdout.trim(), "succeeded");
    assert!(proxy.faults_injected() > 0);
}
