//! Tests sweeps across a failover, and at the largest size.

use std::collections::BTreeSet;
use std::time::Duration;

use runyard_harness::{Cluster, HaCluster, exclusive_host, wait_for, write_files};
use serde_json::Value;

use super::{BINARY, OVER, assert_has, run, show, trials};

/// Trials from number 8 on wait for the barrier.
const FAILOVER: &str = r#"version: 3
name: failover
stages:
  search:
    run: |
      echo "trial $RUNYARD_TRIAL has $RUNYARD_PARAM_X"
      while [ "$RUNYARD_TRIAL" -ge 8 ] && [ ! -e hold/go ]; do sleep 0.1; done
      echo "{\"loss\": $RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"
    inputs: { hold: { from: "mount:HOLD", at: hold } }
    resources: { cpu: 0.1 }
    tune:
      method: grid
      metric: { name: loss, goal: min }
      parameters: { x: { min: 1, max: 40 } }
      trials: 36
      parallel: 4
"#;

/// Asserts that the trials are complete, with each value from 1 to `count` once and as their score.
#[track_caller]
fn assert_each_value_once(sweep: &Value, count: u32) {
    let found = trials(sweep).iter().map(|trial| {
        let x: f64 = trial["params"]["x"].as_str().and_then(|x| x.parse().ok()).expect("a number");
        assert!(trial["status"] == "complete" && trial["value"] == x, "{trial}");
        x
    });
    assert_eq!(found.collect::<Vec<_>>(), (1..=count).map(f64::from).collect::<Vec<_>>());
}

#[test]
#[ignore = "long: three coordinators and a failover"]
fn leader_death_loses_and_doubles_no_trial() {
    let mut group = HaCluster::start(BINARY, 3, 2);
    let (folder, hold) = (group.folder("failover"), group.hold());
    write_files(&folder, &[("runyard.yaml", &hold.named_in(FAILOVER))]);
    let name = group.submit(&folder);
    let show = ["sweep", "show", &name, "-o", "json"];
    let before = wait_for("four trials at the barrier", OVER, || {
        let sweep = group.cli(group.root(), &show).exits(0).json();
        let progress = &sweep["progress"];
        let is_held = progress["complete"] == 8 && progress["running"] == 4;
        if is_held { Ok(sweep) } else { Err(sweep.to_string()) }
    });

    // A follower forwards the request.
    let leader = group.leader();
    let follower = group.names().into_iter().find(|other| *other != leader).expect("a follower");
    group.cli_at(&follower, &["sweep", "extend", &name, "--trials", "4"]).exits(0);
    // The held trials finish, and the next ones start, while the leader dies.
    hold.release();
    group.kill(&leader);
    let over = group.wait_state(&name, "succeeded");

    let after = group.cli(group.root(), &show).exits(0).json();
    assert_each_value_once(&after, 40);
    for old in trials(&before) {
        let is_same = |new: &Value| new["task"] == old["task"] && new["params"] == old["params"];
        assert!(trials(&after).iter().any(is_same), "{old} is lost in {after}");
    }
    let tasks = over["stages"][0]["tasks"].as_array().expect("a list");
    assert!(tasks.iter().all(|task| task["attempts"][1].is_null()), "{over}");
    let log = group.cli(group.root(), &["logs", &name]).exits(0).stdout;
    let lines: Vec<&str> = log.lines().filter(|line| line.contains(" has ")).collect();
    assert_eq!((lines.len(), lines.iter().collect::<BTreeSet<_>>().len()), (40, 40), "{log}");
}

const LARGEST: &str = r#"version: 3
name: largest
stages:
  search:
    run: |
      echo "{\"loss\": $RUNYARD_PARAM_X}" >> "$RUNYARD_METRICS"
    resources: { cpu: 0.1 }
    tune:
      method: grid
      metric: { name: loss, goal: min }
      parameters: { x: { min: 1, max: 4096 } }
      trials: 4096
      parallel: 32
"#;

#[test]
#[ignore = "long: runs 4,096 trials"]
fn sweep_of_4096_trials_finishes_and_stays_readable() {
    let _host = exclusive_host();
    let cluster = Cluster::builder(BINARY).start();
    let larger = run(&cluster, "larger", &LARGEST.replace("trials: 4096", "trials: 4097"), &[]);
    assert!(larger.code != Some(0) && larger.stderr.contains("4097"), "{larger}");

    let limit = format!("{}s", runyard_harness::scaled_timeout(Duration::from_secs(900)).as_secs());
    let attached = run(&cluster, "largest", LARGEST, &["--timeout", &limit]).exits(0);
    assert_has(&attached.stderr, &["4096/4096 trials, best 1"]);
    assert!(attached.stderr.lines().count() < 40, "{attached}");
    assert_each_value_once(&show(&cluster, "largest-1"), 4_096);
    for verb in [["sweep", "show"].as_slice(), &["describe"]] {
        let shown = cluster.cli(cluster.root(), &[verb, &["largest-1"]].concat()).exits(0);
        assert!(shown.stdout.lines().count() < 50, "{shown}");
    }
}
