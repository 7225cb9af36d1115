//! Tests gates from the pipeline file to the decision record. Each model is a set of predictions,
//! which its evaluation copies.

mod added_columns;
mod anchor;
mod as_released;
mod changes;
mod check_anchors;
mod holdout;
mod inline_servers;
mod limits;
mod matrix;
mod metrics;
mod model_places;
mod seeds;
mod served;

use std::path::{Path, PathBuf};
use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

/// Exit codes of `runyard run`.
const PASSED: i32 = 0;
const FAILED: i32 = 1;
const REJECTED: i32 = 7;

/// The start of every pipeline. The model is the directory `model` of the repository.
const TRAIN: &str = "version: 3
name: churn
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: cp -r model out
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    code: [eval.sh]
    run: sh eval.sh
";

/// An evaluation whose results are the model's `rows.csv`.
const COPY_ROWS: &str = r#"cp "$RUNYARD_INPUT_MODEL/rows.csv" rows.csv"#;

/// A repository and the cluster that runs it.
struct Project {
    cluster: Cluster,
    folder: PathBuf,
}

impl Project {
    /// Uses the shared cluster. `rest` continues the `eval` stage, and `script` is its command.
    fn new(rest: &str, script: &str) -> Self {
        Self::on(Cluster::shared(BINARY), rest, script)
    }

    fn on(cluster: Cluster, rest: &str, script: &str) -> Self {
        let folder = cluster.folder("churn");
        write_files(&folder, &[("runyard.yaml", &format!("{TRAIN}{rest}")), ("eval.sh", script)]);
        Self { cluster, folder }
    }

    /// Writes `files`, runs the pipeline to its end, and returns the run.
    #[track_caller]
    fn run(&self, files: &[(&str, &str)], exit: i32) -> Value {
        write_files(&self.folder, files);
        self.cluster.cli(&self.folder, &["run", "--wait", "-o", "json"]).exits(exit).json()
    }

    /// Returns the decision record of the gate of `run`.
    fn record(&self, run: &Value) -> Value {
        let name = run["name"].as_str().expect("a run");
        let gate = self.cluster.cli(&self.folder, &["gate", "show", name, "-o", "json"]).json();
        serde_json::from_str(gate["record_json"].as_str().expect("a record")).expect("JSON")
    }

    /// Returns the version that `churn@champion` points to.
    fn champion(&self) -> Value {
        let shown = self.cluster.cli(&self.folder, &["models", "get", "churn", "-o", "json"]);
        shown.exits(0).json()["aliases"][0]["version"].clone()
    }
}

/// What becomes of a run unless a person acts.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Released,
    Rejected,
    Waits,
}

/// Runs the pipeline in `folder` until it has ended or its gate waits, and returns the run.
fn run_to_decision(cluster: &Cluster, folder: &Path) -> (Outcome, Value) {
    let started = cluster.cli(folder, &["run", "--detach", "-q"]).exits(0);
    let name = started.stdout.trim();
    wait_for("the gate's decision", Duration::from_secs(120), || {
        let run = cluster.run(name)?;
        let gate = &tasks(&run, "gate")[0];
        let waits =
            gate["reason"].as_str().is_some_and(|it| it.contains("waits for `runyard approve"));
        match run["state"].as_str() {
            Some("succeeded") => Ok((Outcome::Released, run)),
            Some("failed") if gate["state"] == "failed" => Ok((Outcome::Rejected, run)),
            Some("running") if waits => Ok((Outcome::Waits, run)),
            Some("queued" | "running") => Err(run.to_string()),
            _ => panic!("{run}"),
        }
    })
}

/// Returns the tasks of a stage; none if the run has no such stage.
fn tasks<'a>(run: &'a Value, stage: &str) -> &'a [Value] {
    let mut stages = run["stages"].as_array().into_iter().flatten();
    let found = stages.find(|one| one["name"] == stage);
    found.and_then(|stage| stage["tasks"].as_array()).map_or(&[], Vec::as_slice)
}

/// Asserts that the reason of the gate's task contains all of `parts`.
#[track_caller]
fn assert_gate_says(run: &Value, parts: &[&str]) {
    let reason = tasks(run, "gate")[0]["reason"].as_str().unwrap_or_default();
    for part in parts {
        assert!(reason.contains(part), "no `{part}` in: {reason}");
    }
}

/// Returns the condition of the first check that has this `kind`.
#[track_caller]
fn condition<'a>(record: &'a Value, kind: &str) -> &'a Value {
    let mut conditions = record["checks"][0]["conditions"].as_array().into_iter().flatten();
    conditions.find(|one| one["kind"] == kind).unwrap_or_else(|| panic!("no {kind} in {record}"))
}

#[track_caller]
fn assert_estimate(condition: &Value, expected: f64) {
    let estimate = condition["estimate"].as_f64().unwrap_or(f64::NAN);
    assert!((estimate - expected).abs() < 1e-9, "expected {expected} in {condition}");
}

/// Returns rows for the examples `ids`, of which those below `wrong` are incorrect. Each is its own
/// cluster, or the gate would take the run of wrong ones for a correlation.
fn rows(ids: impl Iterator<Item = usize>, wrong: usize) -> String {
    let rows = ids.map(|id| format!("e{id},{},{id}\n", u8::from(id >= wrong)));
    format!("id,correct,cluster_id\n{}", rows.collect::<String>())
}
