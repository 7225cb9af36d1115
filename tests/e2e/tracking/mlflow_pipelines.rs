//! Tests where MLflow meets the stage cache, pull requests, gates and sweeps.

use std::path::Path;
use std::time::Duration;

use runyard_harness::{Cluster, HaCluster, wait_for, write_files};

use super::mlflow::{LaptopLogin, mlflow_python};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(600);
const PLAIN_STAGE: &str = include_str!("mlflow_pipelines/plain_stage.py");
const RELEASE: &str = include_str!("mlflow_pipelines/release.py");

/// Runs the pipeline in `folder` to its successful end, and returns whether `stage` was restored.
fn is_restored(cluster: &Cluster, folder: &Path, flags: &[&str], stage: &str) -> bool {
    let submitted = cluster.cli(folder, &[&["run", "-d"], flags].concat()).exits(0);
    let run = submitted.stdout.trim();
    let over = cluster.wait_over(run, OVER);
    assert_eq!(
        over["state"],
        "succeeded",
        "{}",
        cluster.cli(folder, &["logs", run, "--no-follow"])
    );

    let stages = over["stages"].as_array().unwrap();
    stages.iter().find(|it| it["name"] == stage).unwrap()["tasks"][0]["cached"] == true
}

#[test]
fn stage_runs_again_after_the_alias_that_it_read_has_moved() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let (folder, model) = (cluster.folder("code"), cluster.folder("model"));
    let pipeline = "version: 3\nname: batch\nconcurrency: { group: one }\nstages:\n  \
                    score: { run: python3 -S stage.py score, cache: true }\n";
    write_files(&folder, &[("runyard.yaml", pipeline), ("stage.py", PLAIN_STAGE)]);
    let add_live_version = |weights| {
        write_files(&model, &[("weights", weights)]);
        cluster.cli(&model, &["models", "add", "churn", ".", "--alias", "live"]).exits(0);
    };

    add_live_version("old");
    cluster.cli(&folder, &["run", "-d"]).exits(0);
    assert!(is_restored(&cluster, &folder, &[], "score"), "it waited for the first run");

    add_live_version("new");
    let plan = cluster.cli(&folder, &["plan", "-o", "json"]).exits(0);
    assert!(plan.stdout.contains("churn@live in the model registry"), "{plan}");
    assert!(!is_restored(&cluster, &folder, &[], "score"));
}

#[test]
fn acknowledged_point_of_a_stage_survives_a_crash_of_the_leader() {
    let mut cluster = HaCluster::start(BINARY, 1, 1);
    let folder = cluster.folder("code");
    let pipeline = cluster.hold().named_in(
        "version: 3\nname: points\nstages:\n  train:\n    run: python3 -S stage.py outlive_leader\n    \
         cache: false\n    inputs: { hold: { from: 'mount:HOLD', at: hold } }\n",
    );
    write_files(&folder, &[("runyard.yaml", &pipeline), ("stage.py", PLAIN_STAGE)]);

    let run = cluster.submit(&folder);
    wait_for("the point", Duration::from_secs(60), || {
        let log = cluster.cli(&folder, &["logs", &run, "--no-follow"]);
        if log.stdout.contains("acknowledged") { Ok(()) } else { Err(log.to_string()) }
    });
    cluster.kill("c1");
    cluster.begin("c1");
    cluster.hold().release();
    cluster.wait_state(&run, "succeeded");
}

/// Runs an unchanged training script for a pull request, for its release, and for a later pull request.
fn release_a_logged_model(major: u32) {
    let Some(python) = mlflow_python(major) else { return };
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("code");
    let pipeline = format!(
        "version: 3
name: release
params: {{ accuracy: 0.5 }}
stages:
  train:
    env: &env {{ MLFLOW_DISABLE_TELEMETRY: 'true' }}
    run: {python} release.py train
    outputs: {{ model: {{ logged-model: net }} }}
  eval:
    env: *env
    evaluates: {{ model: train.model }}
    run: {python} release.py evaluate
    results: rows.csv
  report:
    env: *env
    needs: train
    run: {python} release.py report $RUNYARD_PARAM_ACCURACY
  gate:
    gate:
      results: eval
      against: {{ model: churn@champion, if-none: absolute }}
      checks: {{ accuracy: {{ metric: correct, min: 0.5, margin: 5pt }} }}
      promote: {{ model: train.model, to: churn@champion }}
"
    );
    write_files(&folder, &[("runyard.yaml", &pipeline), ("release.py", RELEASE)]);
    let restores_training = |flags: &[&str]| is_restored(&cluster, &folder, flags, "train");

    assert!(!restores_training(&["--no-promote"]));
    assert_ne!(cluster.cli(&folder, &["models", "get", "candidate-net"]).code, Some(0));
    assert!(restores_training(&["--no-promote", "-p", "accuracy=0.6"]));
    let described = cluster.cli(&folder, &["describe", "release-2"]).exits(0);
    assert!(described.stdout.contains("model://candidate-net was not registered"), "{described}");

    assert!(!restores_training(&[]), "the release must register");
    cluster.cli(&folder, &["models", "get", "candidate-net"]).exits(0);
    assert!(restores_training(&["--no-promote", "-p", "accuracy=0.9"]));

    let laptop = LaptopLogin::of(&cluster, "");
    let champion = laptop.python(&python, &folder, &["release.py", "champion"]).exits(0);
    assert_eq!(champion.stdout.trim(), "0.37 0.5", "the pull request wrote to a copy");
}

#[test]
#[ignore = "long: runs MLflow 3"]
fn mlflow_3_script_feeds_a_gate_and_registers_only_in_the_release() {
    release_a_logged_model(3);
}

#[test]
#[ignore = "long: runs MLflow 2"]
fn mlflow_2_script_feeds_a_gate_and_registers_only_in_the_release() {
    release_a_logged_model(2);
}

#[test]
#[ignore = "long: runs MLflow 3"]
fn mlflow_run_of_a_script_that_crashed_has_failed() {
    let Some(python) = mlflow_python(3) else { return };
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("code");
    let pipeline = format!(
        "version: 3\nname: bug\nstages:\n  train:\n    run: {python} release.py crash\n    \
         env: {{ MLFLOW_DISABLE_TELEMETRY: 'true' }}\n"
    );
    write_files(&folder, &[("runyard.yaml", &pipeline), ("release.py", RELEASE)]);

    cluster.cli(&folder, &["run", "-d"]).exits(0);
    assert_eq!(cluster.wait_over("bug-1", OVER)["state"], "failed");
    let status = LaptopLogin::of(&cluster, "").python(&python, &folder, &["release.py", "crashed"]);
    assert_eq!(status.exits(0).stdout.trim(), "FAILED");
}

#[test]
#[ignore = "long: runs Lightning"]
fn parallel_lightning_trials_create_the_same_experiment() {
    let Some(python) = mlflow_python(3) else { return };
    let cluster = Cluster::builder(BINARY).agents(2).start();
    let folder = cluster.folder("code");
    let pipeline = format!(
        "version: 3\nname: race\nstages:\n  search:\n    run: {python} trial.py\n    \
         env: {{ MLFLOW_DISABLE_TELEMETRY: 'true' }}\n    \
         tune: {{ method: grid, parallel: 2, metric: {{ name: loss, goal: min }}, \
         parameters: {{ x: {{ values: [1, 2] }} }} }}\n"
    );
    let trial = include_str!("mlflow_pipelines/lightning_trial.py");
    write_files(&folder, &[("runyard.yaml", &pipeline), ("trial.py", trial)]);

    cluster.cli(&folder, &["run", "-d"]).exits(0);
    cluster.wait_over("race-1", OVER);
    let trials = cluster.cli(&folder, &["sweep", "show", "race-1", "-o", "csv"]).exits(0);
    assert_eq!(trials.stdout.matches(",complete,").count(), 2, "{trials}");
}
