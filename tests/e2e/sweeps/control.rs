//! Tests what ends a trial or a sweep early, and what extends one.

use runyard_harness::{Cluster, wait_for};
use serde_json::Value;

use super::{BINARY, OVER, assert_has, run, show, statuses, trials};

/// The first trial is good and finishes. The second is bad at step 1, and then waits for a file
/// that never appears.
const ASHA: &str = r#"version: 3
name: asha
stages:
  search:
    run: |
      echo "{\"step\": 1, \"accuracy\": 0.$RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"
      while [ "$RUNYARD_PARAM_X" = 1 ] && [ ! -e hold/never ]; do sleep 0.1; done
      echo "{\"step\": 3, \"accuracy\": 0.95}" >> "$RUNYARD_METRICS"
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    resources: { cpu: 0.1, gpu: 1 }
    tune:
      metric: { name: accuracy, goal: max }
      parameters: { x: { values: [1, 9] } }
      start-with: [{ x: 9 }, { x: 1 }]
      trials: 2
      parallel: 1
      early-stop: { type: asha, min-step: 1, max-step: 3, eta: 3 }
"#;

/// The first trial finishes at once, and the others wait for the barrier.
const HELD: &str = r#"version: 3
name: held
stages:
  search:
    run: |
      while [ "$RUNYARD_TRIAL" != 0 ] && [ ! -e hold/go ]; do sleep 0.1; done
      echo "{\"loss\": $RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    resources: { cpu: 0.1 }
    cache: false
    tune:
      method: random
      metric: { name: loss, goal: min }
      parameters: { x: { min: 1, max: 1000000 } }
      trials: 3
      parallel: 1
"#;

fn wait_for_second_trial(cluster: &Cluster, run: &str) {
    wait_for("the second trial to run", OVER, || {
        let sweep = show(cluster, run);
        let is_second = |trial: &Value| trial["number"] == 1 && trial["status"] == "running";
        let has_started = |trial: &Value| is_second(trial) && trial["started_ms"] != 0;
        if trials(&sweep).iter().any(has_started) { Ok(()) } else { Err(sweep.to_string()) }
    });
}

#[test]
fn trials_are_stopped_early_and_sweeps_are_stopped_and_extended() {
    let cluster = Cluster::builder(BINARY).agents(1).start();
    let cli = |args: &[&str]| cluster.cli(cluster.root(), args);
    for _ in 0..2 {
        run(&cluster, "held", HELD, &["-d"]).exits(0);
    }

    run(&cluster, "asha", ASHA, &["--wait", "--exit-status", "--timeout", "6m"]).exits(0);
    let sweep = show(&cluster, "asha-1");
    assert_eq!(statuses(&sweep), [("9", "complete"), ("1", "stopped")], "{sweep}");
    assert_eq!(sweep["best"]["value"], 0.95);
    assert!(
        sweep["trials"][1]["stopped_step"] == 1 && sweep["trials"][1]["value"] == 0.1,
        "{sweep}"
    );
    assert_eq!(cli(&["logs", "asha-1", "--failed", "-o", "jsonl"]).exits(0).stdout, "");

    wait_for_second_trial(&cluster, "held-1");
    wait_for_second_trial(&cluster, "held-2");
    assert_has(&cli(&["ps"]).exits(0).stdout, &["search: 1/3 trials, best "]);
    let extended =
        cli(&["sweep", "extend", "held-1", "--trials", "1", "-o", "json"]).exits(0).json();
    assert!(
        extended["api_version"] == "runyard.v1" && extended["progress"]["planned"] == 4,
        "{extended}"
    );
    let refused = cli(&["sweep", "extend", "held-1", "--trials", "4096"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("limit of 4096"), "{refused}");

    // With `--now`, the run ends while the barrier is still closed.
    cli(&["sweep", "stop", "held-2", "--now"]).exits(0);
    cli(&["watch", "held-2", "--timeout", "6m"]).exits(0);
    let sweep = show(&cluster, "held-2");
    let ends: Vec<&str> = statuses(&sweep).iter().map(|(_, status)| *status).collect();
    assert_eq!(ends, ["complete", "abandoned"], "{sweep}");

    // Without it, the running trial finishes, and no other starts.
    assert_has(
        &cli(&["sweep", "stop", "held-1"]).exits(0).stderr,
        &["1 running trial will finish"],
    );
    cluster.hold().release();
    cli(&["watch", "held-1", "--timeout", "6m"]).exits(0);
    let sweep = show(&cluster, "held-1");
    assert!(trials(&sweep).len() == 2 && sweep["progress"]["complete"] == 2, "{sweep}");

    // No stage has used the result, so the finished sweep can go on.
    cli(&["sweep", "extend", "held-1", "--trials", "2"]).exits(0);
    cli(&["watch", "held-1", "--timeout", "6m"]).exits(0);
    let progress = &show(&cluster, "held-1")["progress"];
    assert!(progress["complete"] == progress["planned"] && progress["complete"] != 2, "{progress}");

    let audit = cli(&["audit", "-o", "json"]).exits(0).stdout;
    assert_has(&audit, &["Sweeps/ExtendSweep", "trials 1", "Sweeps/StopSweep"]);
}
