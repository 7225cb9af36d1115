//! Tests hyperparameter sweeps: their trials, what later stages get from them, and their commands.

mod control;
mod scale;
mod scores;

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_harness::{CliOutput, Cluster, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);

fn trials(sweep: &Value) -> &[Value] {
    sweep["trials"].as_array().unwrap_or_else(|| panic!("no trials in {sweep}"))
}

/// Returns each trial's value of `x` and its status, best first.
fn statuses(sweep: &Value) -> Vec<(&str, &str)> {
    let pairs = trials(sweep).iter().map(|trial| (&trial["params"]["x"], &trial["status"]));
    pairs.map(|(x, status)| (x.as_str().unwrap_or("?"), status.as_str().unwrap_or("?"))).collect()
}

fn show(cluster: &Cluster, target: &str) -> Value {
    cluster.cli(cluster.root(), &["sweep", "show", target, "-o", "json"]).exits(0).json()
}

/// Runs `runyard run` with `flags` on a pipeline, in a directory of its own.
fn run(cluster: &Cluster, folder: &str, pipeline: &str, flags: &[&str]) -> CliOutput {
    let folder = cluster.folder(folder);
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(pipeline))]);
    cluster.cli(&folder, &[&["run"], flags].concat())
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is missing:\n{text}");
    }
}

/// The loss is `x`, plus less than 0.1 that depends on the seed. `x` 5 crashes, and 6 gives NaN.
const TUNE: &str = r#"version: 3
name: tune
defaults: { resources: { cpu: 0.1 } }
stages:
  search:
    run: |
      x=$RUNYARD_PARAM_X
      echo "trying $x"
      case $x in
        5) exit 3 ;;
        6) loss=NaN ;;
        *) loss=$x.0${RUNYARD_TRIAL_SEED: -6} ;;
      esac
      echo "{\"loss\": $loss}" >> "$RUNYARD_METRICS"
      mkdir out && echo "model-$x" > out/weights
    outputs: { model: out }
    tune:
      method: grid
      metric: { name: loss, goal: min }
      parameters: { x: { values: [1, 2, 3, 4, 5, 6] } }
      trials: 6
      parallel: 3
      confirm: 2
  use:
    inputs: { best: search.best.model, top: search.top(3).model }
    env: { X: "${{ search.best.params.x }}" }
    run: echo "x is $X, best is $(cat "$RUNYARD_INPUT_BEST/weights"), top are" $(cat "$RUNYARD_INPUT_TOP"/*/weights)
"#;

#[test]
fn sweep_ranks_its_trials_feeds_later_stages_and_is_reused() {
    let cluster = Cluster::shared(BINARY);
    let cli = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);

    // Failed trials change neither the run's state nor its exit status.
    let attached = run(&cluster, "tune", TUNE, &["--exit-status"]).exits(0);
    assert_has(&attached.stdout, &["x is 1, best is model-1, top are model-1 model-2 model-3"]);
    assert_has(&attached.stderr, &["6/6 trials (2 failed)", "→ runyard sweep show tune-1/search"]);
    assert!(!attached.stdout.contains("trying") && !attached.stderr.contains('✗'), "{attached}");

    let sweep = show(&cluster, "tune-1");
    let ranked = statuses(&sweep);
    assert_eq!(ranked[..4], ["1", "2", "3", "4"].map(|x| (x, "complete")), "{sweep}");
    let failed: BTreeSet<_> = ranked[4..].iter().copied().collect();
    assert_eq!(failed, BTreeSet::from([("5", "failed"), ("6", "failed")]), "{sweep}");
    let best = &sweep["best"];
    assert_eq!(best["params"]["x"], "1");
    assert_eq!(best["trial_value"], sweep["trials"][0]["value"]);
    assert_eq!(best["value"], best["confirmed"]["value"]);
    let score = |of: &Value| of.as_f64().unwrap_or_else(|| panic!("no score in {sweep}"));
    let again = [0, 1].map(|index| score(&sweep["confirmations"][index]["value"]));
    let (mean, confirmed) = (score(&best["value"]), &best["confirmed"]);
    assert!((mean - (again[0] + again[1]) / 2.0).abs() < 1e-9, "{sweep}");
    assert!(score(&confirmed["low"]) < mean && mean < score(&confirmed["high"]), "{sweep}");

    let text = cli(&["sweep", "show", "tune-1/search"]).stdout;
    assert_has(&text, &["4 complete, 2 failed", "95% interval", "exit status 3", "Best so far"]);
    assert_eq!(cli(&["sweep", "show", "tune-1", "-o", "csv"]).stdout.lines().count(), 7);
    assert_has(&cli(&["metrics", "tune-1/search"]).stdout, &["] x=1 ", "] x=4 "]);
    let logs = cli(&["logs", "tune-1", "--failed"]).stdout;
    assert_has(&logs, &["trying 5", "trying 6"]);
    assert_eq!(logs.matches("trying").count(), 2, "{logs}");
    let described = cli(&["describe", "tune-1"]).stdout;
    assert!(described.contains("6/6 trials") && !described.contains('✗'), "{described}");
    let refused = cluster.cli(cluster.root(), &["sweep", "show", "tune-1/use"]).exits(5);
    assert_has(&refused.stderr, &["not a sweep", "tune-1/search"]);
    let refused = cluster.cli(cluster.root(), &["sweep", "extend", "tune-1", "--trials", "1"]);
    assert!(refused.code != Some(0), "{refused}");

    // An unchanged sweep comes from the cache, except for the trials that failed.
    let report = run(&cluster, "tune", TUNE, &["--wait", "-o", "markdown"]).exits(0).stdout;
    assert_has(&report, &["### Sweep tune-2/search: 6/6 trials", "- **params**: x=1"]);
    assert!(!report.contains("Failures"), "{report}");
    let rerun = show(&cluster, "tune-2");
    assert!(trials(&rerun)[..4].iter().all(|trial| trial["cached"] == true), "{rerun}");
    assert_eq!(rerun["best"]["value"], best["value"]);

    // The only trial of a new sweep has the best values of the first.
    let one_trial = TUNE[..TUNE.find("      trials:").expect("a key")].replace("grid", "tpe");
    let warm = format!("{one_trial}      trials: 1\n      start-with: tune-1\n");
    run(&cluster, "warm", &warm, &["--wait"]).exits(0);
    assert_eq!(statuses(&show(&cluster, "tune-3")), [("1", "complete")]);

    // A misspelt metric ends the sweep early, and fails the run although every process exits with 0.
    let misspelt = one_trial.replace("name: loss", "name: los").replace("4, 5, 6", "4");
    let misspelt = format!("{misspelt}      trials: 50\n      parallel: 1\n");
    let failed = run(&cluster, "misspelt", &misspelt, &["--exit-status"]).exits(1);
    assert_has(&failed.stderr, &["✗ search: failed", "`los`", "loss"]);
    let sweep = show(&cluster, "tune-4");
    assert!(trials(&sweep).len() < 10 && sweep["best"].is_null(), "{sweep}");
}
