//! Tests whole curves, `runyard compare` and searches on a real cluster.

use std::time::Duration;

use runyard_harness::{Cluster, wait_for, write_files};
use serde_json::{Value, json};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

/// With `crash`, the first attempt saves at step 2, and fails at step 4 once the test releases it.
const TRAIN: &str = r#"log() { for step in "$@"; do echo "{\"step\": $step, \"loss\": $loss}" >> "$RUNYARD_METRICS"; done; }
loss=$1
if [ -e "$RUNYARD_CHECKPOINT_DIR/step-2" ]; then log 3 4 5; exit; fi
if [ "$2" = no ]; then log 1 2 3; exit; fi
loss=9
log 1 2 3 4
mkdir "$RUNYARD_CHECKPOINT_DIR/.new"
echo 2 > "$RUNYARD_CHECKPOINT_DIR/.new/step"
mv "$RUNYARD_CHECKPOINT_DIR/.new" "$RUNYARD_CHECKPOINT_DIR/step-2"
while [ ! -e hold/go ]; do sleep 0.1; done
exit 1
"#;

const PIPELINE: &str = r#"version: 3
name: t
params: { lr: 0.5, crash: "no" }
stages:
  train:
    run: sh train.sh "$RUNYARD_PARAM_LR" "$RUNYARD_PARAM_CRASH"
    retry: 1
    checkpoint: { path: ckpt/ }
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// Waits until `runyard metrics` shows these steps and values: series are sealed after their attempt.
#[track_caller]
fn wait_for_curve(cluster: &Cluster, target: &str, expected: &Value) {
    wait_for(&format!("the curve of {target}"), OVER, || {
        let answer =
            cluster.cli(cluster.root(), &["metrics", target, "-o", "json"]).exits(0).json();
        let points = answer["series"][0]["points"].as_array().into_iter().flatten();
        let points: Value = points.map(|point| json!([point["step"], point["value"]])).collect();
        if points == *expected { Ok(()) } else { Err(answer.to_string()) }
    });
}

#[test]
fn resumed_and_cached_runs_are_searched_and_compared_with_whole_curves() {
    let cluster = Cluster::shared(BINARY);
    let (folder, hold) = (cluster.folder("code"), cluster.hold());
    write_files(&folder, &[("runyard.yaml", &hold.named_in(PIPELINE)), ("train.sh", TRAIN)]);
    let cli = |args: &[&str]| cluster.cli(&folder, args);

    cli(&["run", "-d", "-p", "lr=0.25", "-p", "crash=once"]).exits(0);
    wait_for("a checkpoint", OVER, || {
        let run = cluster.run("t-1")?;
        let saved = &run["stages"][0]["tasks"][0]["attempts"][0]["saved"];
        if saved.is_object() { Ok(()) } else { Err(run.to_string()) }
    });
    hold.release();
    cli(&["run", "--wait"]).exits(0);
    assert_eq!(cluster.wait_over("t-1", OVER)["state"], "succeeded");
    let whole = json!([[1, 9.0], [2, 9.0], [3, 0.25], [4, 0.25], [5, 0.25]]);
    wait_for_curve(&cluster, "t-1", &whole);
    wait_for_curve(&cluster, "t-1/train.1", &json!([[1, 9.0], [2, 9.0], [3, 9.0], [4, 9.0]]));
    let plain = json!([[1, 0.5], [2, 0.5], [3, 0.5]]);
    wait_for_curve(&cluster, "t-2", &plain);
    cli(&["run", "--wait"]).exits(0);
    assert_eq!(cluster.run("t-3").expect("a run")["stages"][0]["tasks"][0]["cached"], true);
    wait_for_curve(&cluster, "t-3", &plain);

    let text = cli(&["compare", "t-1", "@last"]).exits(0).stdout;
    assert!(text.contains("t-1 (resumed at 3)") && text.contains("o t-3"), "{text}");
    cli(&["compare", "t-1", "--metric", "los"]).exits(5);

    let text = cli(&["compare", "t-1", "@last", "--no-curves"]).exits(0).stdout;
    assert!(text.contains("loss") && !text.contains('┤'), "{text}");
    let brief = cli(&["compare", "t-1", "-m", "loss", "--no-curves", "--json"]).exits(0).json();
    let loss = &brief["items"][0]["curves"][0];
    assert!(loss["values"].as_array().is_some_and(Vec::is_empty), "{brief}");
    assert!(loss["lowest"]["value"].is_number(), "{brief}");

    let found = |args: &[&str]| cli(&[&["ps", "-q"], args].concat()).exits(0).stdout;
    assert_eq!(found(&["--where", "params.lr < 3e-1"]), "t-1\n");
    assert_eq!(found(&["--sort", "-metrics.loss,name", "-n", "2"]), "t-2\nt-3\n");
    assert_eq!(found(&["--columns", "metrics.loss"]), "", "no run is active");
    let typo = cli(&["ps", "--where", "metrics.los < 1"]).exits(3);
    assert!(typo.stderr.contains("did you mean `metrics.loss`?"), "{typo}");
}

const FLAG_PIPELINE: &str = r#"version: 3
name: t
params: { anneal: true }
stages:
  train:
    run: sh train.sh
    args: flags
    inputs: { rows: "file:rows.csv" }
"#;

#[test]
fn lost_false_is_refused_and_its_fix_shows_in_the_comparison_of_code_and_data() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("code");
    let cli = |args: &[&str]| cluster.cli(&folder, args);
    let files = [("train.sh", "echo \"got [$*]\"\n"), ("rows.csv", "1\n")];
    write_files(&folder, &files);
    write_files(&folder, &[("runyard.yaml", FLAG_PIPELINE)]);

    let lost = cli(&["run", "-p", "anneal=false"]).exits(3);
    assert!(lost.stderr.contains("no argument for `anneal=false`"), "{lost}");
    assert!(cli(&["run"]).exits(0).stdout.contains("got [--anneal]"));
    let lost = cli(&["run", "--repeat", "t-1", "-p", "anneal=false"]);
    assert!(lost.stderr.contains("no argument for `anneal=false`"), "{lost}");

    let fixed =
        FLAG_PIPELINE.replace("flags", "{ style: flags, if-false: { anneal: --no-anneal } }");
    write_files(&folder, &[("runyard.yaml", &fixed)]);
    let passed = cli(&["run", "-p", "anneal=false"]).exits(0);
    assert!(passed.stdout.contains("got [--no-anneal]"), "{passed}");

    write_files(&folder, &[("rows.csv", "2\n")]);
    cli(&["run", "-d"]).exits(0);
    let text = cli(&["compare", "t-1", "t-3", "--diff"]).exits(0).stdout;
    assert!(text.contains("+++ t-3/runyard.yaml") && text.contains("-    args: flags"), "{text}");
    let answer = cli(&["compare", "t-2", "t-3", "-o", "json"]).exits(0).json();
    let changes = &answer["items"][1]["changes"];
    assert_eq!(changes["inputs"][0]["name"], "rows", "{answer}");
}
