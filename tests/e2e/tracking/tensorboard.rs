//! Tests that TensorBoard events, MLflow points and `$RUNYARD_METRICS` form one series per task.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, HaCluster, wait_for, write_files};
use serde_json::{Value, json};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);
const SCRIPT: &str = include_str!("tensorboard/plain_logging.py");

/// The proxy's address is the cluster's own, which does not speak plain HTTP.
const PIPELINE: &str = r#"version: 3
name: t
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: python3 -S script.py train
    env: { http_proxy: "http://PROXY" }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    outputs: { uri: uri }
  later:
    if: train.metrics["accuracy"] >= 0.9 && train.metrics["loss"] <= 0.1
    run: python3 -S script.py expired; echo "own server $MLFLOW_TRACKING_URI"
    env: { MLFLOW_TRACKING_URI: "file:mlruns", no_proxy: "*" }
    inputs: { uri: train.uri }
"#;

/// Writes the script into `folder`, and runs one of its functions there.
pub(crate) fn run_logging_script(folder: &Path, function: &str) {
    write_files(folder, &[("script.py", SCRIPT)]);
    let output = Command::new(runyard_testkit::python3())
        .args(["-S", "script.py", function])
        .current_dir(folder)
        .output();
    CliOutput::new(function.to_owned(), output.expect("python3 runs")).exits(0);
}

/// Returns the first task of a stage.
pub(super) fn first_task<'r>(run: &'r Value, stage: &str) -> &'r Value {
    let stages = run["stages"].as_array().expect("stages");
    &stages.iter().find(|one| one["name"] == stage).expect("the stage")["tasks"][0]
}

/// Returns each metric's `[step, value]` pairs, from the output of `runyard metrics -o json`.
pub(super) fn curves(metrics: &CliOutput) -> Value {
    let list = |of: &Value| of.as_array().cloned().unwrap_or_default();
    let curve = |series: Value| {
        let pair = |point: Value| json!([point["step"], point["value"]]);
        let points: Value = list(&series["points"]).into_iter().map(pair).collect();
        (series["name"].as_str().expect("a name").to_owned(), points)
    };
    list(&metrics.json()["series"]).into_iter().map(curve).collect()
}

#[track_caller]
fn wait_for_curves(cluster: &Cluster, target: &str, expected: &Value) {
    wait_for(&format!("the curves of {target}"), OVER, || {
        let found =
            curves(&cluster.cli(cluster.root(), &["metrics", target, "-o", "json"]).exits(0));
        if found == *expected { Ok(()) } else { Err(found.to_string()) }
    });
}

#[test]
fn three_sources_form_one_series_across_an_agent_restart() {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    let (folder, hold) = (cluster.folder("code"), cluster.hold());
    let pipeline = hold.named_in(PIPELINE).replace("PROXY", &cluster.address());
    write_files(&folder, &[("runyard.yaml", &pipeline)]);
    run_logging_script(&folder, "earlier");

    cluster.cli(&folder, &["run", "-d"]).exits(0);
    let live = json!({ "accuracy": [[1, 0.5]], "loss": [[1, 0.9]], "own": [[1, 1.0]] });
    wait_for_curves(&cluster, "t-1/train", &live);
    cluster.kill("node-1");
    cluster.start("node-1");
    hold.release();

    let run = cluster.wait_over("t-1", OVER);
    let log = cluster.cli(&folder, &["logs", "t-1"]).stdout;
    assert_eq!(run["state"], "succeeded", "{log}");
    for line in [
        "logging to ***/#/runs as ***",
        "refused with 403 PERMISSION_DENIED",
        "own server file:mlruns",
    ] {
        assert!(log.contains(line), "`{line}` is missing:\n{log}");
    }
    let train = first_task(&run, "train");
    let last =
        json!({ "accuracy": 0.9, "loss": 0.1, "own": 2.0, "val.own": 3.0, "validation/loss": 0.7 });
    assert_eq!(train["metrics"], last);
    let truncated = "`runs/events.out.tfevents.1.host` is truncated";
    for warning in [truncated, "skipped 1 line of $RUNYARD_METRICS: line 3"] {
        assert!(train["warning"].as_str().is_some_and(|it| it.contains(warning)), "{train}");
    }
    let whole = json!({
        "accuracy": [[1, 0.5], [2, 0.9]],
        "loss": [[1, 0.9], [2, 0.1]],
        "own": [[1, 1.0], [2, 2.0]],
        "val.own": [[0, 3.0]],
        "validation/loss": [[2, 0.7]],
    });
    wait_for_curves(&cluster, "t-1/train", &whole);
}

#[test]
fn tensorboard_directories_are_labelled_curves_that_a_sweep_averages() {
    const FOLDS: &str = "version: 3
name: t
stages:
  train:
    run: python3 -S script.py folds
    tune:
      metric: { name: loss, goal: min, runs: mean }
      parameters: { x: { values: [1, 2] } }
      start-with: [{ x: 1 }, { x: 2 }]
      trials: 2
";
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let folder = cluster.folder("code");
    write_files(&folder, &[("runyard.yaml", FOLDS), ("script.py", SCRIPT)]);
    let cli = |args: &[&str]| cluster.cli(&folder, args).exits(0);
    cli(&["run", "-d"]);
    cluster.wait_over("t-1", OVER);

    assert_eq!(cli(&["sweep", "show", "t-1/train", "-o", "json"]).json()["best"]["value"], 0.375);
    let csv = cli(&["metrics", "t-1", "loss", "-o", "csv"]).stdout;
    assert!(
        csv.contains(",0.125,x=1,logs/fold0\n") && csv.contains(",0.625,x=1,logs/fold1\n"),
        "{csv}"
    );
    let compared = &cli(&["compare", "t-1", "-o", "json"]).json()["items"][0];
    assert_eq!(compared["summary"]["metrics"], json!({ "loss": 0.625 }));
    assert_eq!(compared["curves"][0]["source"], "logs/fold0");

    let best_of_last = FOLDS.replace("runs: mean", "runs: last, summary: best");
    write_files(&folder, &[("runyard.yaml", &best_of_last)]);
    cli(&["run", "-d"]);
    cluster.wait_over("t-2", OVER);
    assert_eq!(cli(&["sweep", "show", "t-2/train", "-o", "json"]).json()["best"]["value"], 0.125);
}

#[test]
#[ignore = "long: waits for a GPU sample and an election"]
fn mlflow_requests_wait_through_a_failover_and_gpus_are_sampled() {
    const STEADY: &str = r#"version: 3
name: t
stages:
  train:
    run: python3 script.py steadily
    resources: { gpu: 1 }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;
    let mut cluster = HaCluster::start(BINARY, 3, 1);
    let folder = cluster.folder("code");
    write_files(
        &folder,
        &[("runyard.yaml", &cluster.hold().named_in(STEADY)), ("script.py", SCRIPT)],
    );
    let run = cluster.submit(&folder);
    let wait_for_step = |cluster: &HaCluster, least: usize| {
        wait_for(&format!("step {least}"), OVER, || {
            let log = cluster.cli(&folder, &["logs", &run, "--no-follow"]);
            assert!(!log.to_string().contains("Traceback"), "{log}");
            let steps = log.stdout.matches("logged").count();
            if steps >= least { Ok(steps) } else { Err(log.to_string()) }
        })
    };
    let before = wait_for_step(&cluster, 1);
    let leader = cluster.leader();
    cluster.kill(&leader);
    wait_for_step(&cluster, before + 100);
    wait_for("a GPU sample", OVER, || {
        let compared = cluster.cli(&folder, &["compare", &run, "-o", "json"]);
        if compared.stdout.contains("gpu0/utilization") {
            Ok(())
        } else {
            Err(compared.to_string())
        }
    });
    cluster.hold().release();

    let over = cluster.wait_state(&run, "succeeded");
    let last = &first_task(&over, "train")["metrics"];
    assert_eq!(last.as_object().map(|all| all.len()), Some(1), "{last}");
    let steps = 1..=last["step"].as_f64().expect("a value") as u32;
    let expected = json!({ "step": steps.map(|n| json!([n, f64::from(n)])).collect::<Value>() });
    wait_for("each step once", OVER, || {
        let found = curves(&cluster.cli(&folder, &["metrics", &run, "-o", "json"]).exits(0));
        if found == expected { Ok(()) } else { Err(found.to_string()) }
    });
}
