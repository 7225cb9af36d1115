//! Tests scores that need a trial's whole curve, and sweeps that give none.

use runyard_harness::Cluster;

use super::{BINARY, assert_has, run, show, statuses};

/// `x` 1 has the best value, and reports nothing after its resume. `plain` does the same.
const RESUMED: &str = r#"version: 3
name: resumed
defaults: { resources: { cpu: 0.1 } }
stages:
  search:
    run: |
      if [ -e ckpt/step-2/weights ]; then exit 0; fi
      x=$RUNYARD_PARAM_X
      printf '{"step": %s, "loss": %s}\n' 0 0 1 0.$x 2 0.$((9 - x)) >> "$RUNYARD_METRICS"
      mkdir -p ckpt/step-2 && echo weights > ckpt/step-2/weights && touch ckpt/step-2/.done
      if [ $x = 1 ]; then exit 75; fi
    checkpoint: ckpt
    retry: 1
    tune:
      method: grid
      metric: { name: loss, goal: min, summary: best }
      parameters: { x: { values: [1, 2] } }
  plain:
    run: |
      if [ -e ckpt/step-2/weights ]; then exit 0; fi
      echo '{"accuracy": 0.95}' >> "$RUNYARD_METRICS"
      mkdir -p ckpt/step-2 && echo weights > ckpt/step-2/weights && touch ckpt/step-2/.done
      exit 75
    checkpoint: ckpt
    retry: 1
  use:
    if: plain.metrics["accuracy"] > 0.9
    env: { SCORE: "${{ search.best.value }}" }
    run: echo "the score is $SCORE"
"#;

const BROKEN: &str = r#"version: 3
name: broken
defaults: { resources: { cpu: 0.1 } }
stages:
  search:
    run: echo "no module named torch"; exit 1
    tune:
      metric: { name: loss, goal: min }
      parameters: { x: { min: 0.0, max: 1.0 } }
      trials: 40
"#;

#[test]
fn scores_span_attempts_and_a_broken_sweep_stops_with_its_error() {
    let cluster = Cluster::shared(BINARY);

    let attached = run(&cluster, "resumed", RESUMED, &["--exit-status"]).exits(0);
    assert_has(&attached.stdout, &["the score is 0.1"]);
    let sweep = show(&cluster, "resumed-1");
    assert_eq!(statuses(&sweep), [("1", "complete"), ("2", "complete")], "{sweep}");
    let winner = &sweep["trials"][0];
    assert!(winner["last_value"] == 0.8 && winner["best_value"] == 0.1, "{sweep}");

    let error = ["all failed in the same way", "exit status 1", "no module named torch"];
    assert_has(&run(&cluster, "broken", BROKEN, &["--exit-status"]).exits(1).to_string(), &error);
    assert_has(&cluster.cli(cluster.root(), &["why", "broken-1"]).exits(0).stdout, &error);
    assert!(statuses(&show(&cluster, "broken-1")).len() < 40);
}
