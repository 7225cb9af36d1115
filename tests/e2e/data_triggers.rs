//! Tests that new data starts a submitted pipeline, and that only trusted runs register versions.

use std::time::Duration;

use runyard_harness::{COORDINATOR, Cluster, wait_for, write_files};
use serde_json::{Value, json};

const PATIENCE: Duration = Duration::from_secs(60);

const CLEAN: &str = r#"version: 3
name: clean
params: { suffix: plain }
triggers: { dataset: [raw, tidy] }
stages:
  work:
    resources: { cpu: 0.1 }
    code-exclude: [extra.txt]
    inputs: { data: "dataset://raw@latest" }
    outputs: { out: { path: out, register: tidy } }
    run: sh main.sh
  report:
    resources: { cpu: 0.1 }
    run: echo "seen=$CAUSE" >> "$RUNYARD_OUTPUT"
    env: { CAUSE: "${{ trigger.kind }} ${{ trigger.name }} ${{ trigger.version }} ${{ params.suffix }}" }
"#;

/// `extra.txt` is under the stage's `code-exclude:`, so it does not count for the cache.
const MAIN: &str = r#"mkdir out
cat "$RUNYARD_INPUT_DATA/rows.csv" extra.txt > out/rows.csv
"#;

fn json(cluster: &Cluster, args: &[&str]) -> Value {
    cluster.cli(cluster.root(), &[args, &["-o", "json"]].concat()).exits(0).json()
}

fn add_rows(cluster: &Cluster, rows: &str) {
    let folder = cluster.folder("raw");
    write_files(&folder, &[("rows.csv", rows)]);
    cluster.cli(&folder, &["datasets", "add", "raw", "."]).exits(0);
}

#[track_caller]
fn succeeded(cluster: &Cluster, run: &str) -> Value {
    wait_for("the run to exist", PATIENCE, || cluster.run(run));
    let run = cluster.wait_over(run, PATIENCE);
    assert_eq!(run["state"], "succeeded", "{run}");
    run
}

fn task<'a>(run: &'a Value, stage: &str) -> &'a Value {
    let stages = run["stages"].as_array().expect("stages");
    &stages.iter().find(|one| one["name"] == stage).expect("the stage")["tasks"][0]
}

#[test]
fn new_version_repeats_the_latest_trusted_run_once_and_untrusted_results_are_never_registered() {
    let mut cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).start();
    let code = cluster.folder("code");
    write_files(&code, &[("runyard.yaml", CLEAN), ("main.sh", MAIN), ("extra.txt", "poison\n")]);
    let missing = cluster.cli(&code, &["run", "--wait"]);
    assert!(missing.stderr.contains("runyard datasets add raw PATH"), "{}", missing.stderr);
    add_rows(&cluster, "a\n");
    let plan = cluster.cli(&code, &["plan", "-o", "json"]).exits(0).json();
    assert_eq!(plan["pinned"], json!({ "dataset://raw@latest": 1 }));

    cluster.cli(&code, &["run", "--wait", "--no-promote"]).exits(0);
    let skipped = "not registered as dataset://tidy: the run has `--no-promote`";
    assert_eq!(succeeded(&cluster, "clean-1")["registered"]["work.out"], skipped);
    assert_eq!(json(&cluster, &["triggers", "ls"])["items"], json!([]));

    write_files(&code, &[("extra.txt", "")]);
    cluster.cli(&code, &["run", "--wait", "--param", "suffix=kept"]).exits(0);
    let trusted = succeeded(&cluster, "clean-2");
    assert_eq!(task(&trusted, "work")["cached"], false, "clean-1 left a result under the same key");
    assert_eq!(trusted["registered"]["work.out"], "registered as dataset://tidy@1");

    add_rows(&cluster, "b\n");
    cluster.kill(COORDINATOR);
    cluster.start(COORDINATOR);
    let triggered = succeeded(&cluster, "clean-3");
    assert_eq!(task(&triggered, "report")["values"]["seen"], "dataset raw 2 kept");
    assert_eq!(triggered["pinned"], json!({ "dataset://raw@latest": 2 }));
    assert_eq!(triggered["trigger"]["data"], "dataset://raw");

    // Version 3 has the content of version 1, so its result comes from the cache.
    add_rows(&cluster, "a\n");
    let restored = succeeded(&cluster, "clean-4");
    assert_eq!(task(&restored, "work")["cached"], true);
    assert_eq!(restored["registered"]["work.out"], "registered as dataset://tidy@3");

    let listed = json(&cluster, &["triggers", "ls"]);
    let firings = listed["items"][0]["firings"].as_array().expect("firings");
    let states: Vec<&str> = firings.iter().filter_map(|firing| firing["state"].as_str()).collect();
    assert_eq!(states, ["refused", "started", "refused", "started", "refused"], "{listed}");
    let shown = cluster.cli(&code, &["triggers", "ls", "-o", "wide"]).exits(0).stdout;
    assert!(shown.contains("does not trigger itself"), "{shown}");
    cluster.cli(&code, &["triggers", "rm", "clean"]).exits(0);
    assert_eq!(json(&cluster, &["triggers", "ls"])["items"], json!([]));
}

#[test]
fn adhoc_command_of_the_same_name_leaves_the_trigger_and_the_last_result() {
    let cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).start();
    let code = cluster.folder("clean");
    write_files(&code, &[("runyard.yaml", CLEAN), ("main.sh", MAIN), ("extra.txt", "")]);
    let listed_runs = || {
        let runs = json(&cluster, &["pipelines"])["items"][0]["runs"].take();
        runs.as_array().expect("runs").iter().map(|run| run["name"].clone()).collect::<Value>()
    };
    cluster.cli(&code, &["run", "--", "true"]).exits(0);
    assert_eq!(listed_runs(), json!(["clean-1"]));
    add_rows(&cluster, "a\n");
    cluster.cli(&code, &["run", "--wait"]).exits(0);

    let adhoc = cluster.cli(&code, &["run", "--", "true"]).exits(0);
    assert!(!adhoc.stderr.contains("trigger"), "{adhoc}");
    assert_eq!(listed_runs(), json!(["clean-2"]));
    add_rows(&cluster, "b\n");
    assert_eq!(succeeded(&cluster, "clean-4")["trigger"]["data"], "dataset://raw");
}

#[test]
fn version_starts_a_run_only_with_enough_new_rows_in_its_tables() {
    let mut cluster = Cluster::builder(env!("CARGO_BIN_EXE_runyard")).agents(1).start();
    let code = cluster.folder("code");
    let file = "version: 3\nname: count\ntriggers: { dataset: [{ name: raw, min-new-rows: 3 }] }\n\
                stages: { a: { run: 'true', resources: { cpu: 0.1 } } }\n";
    write_files(&code, &[("runyard.yaml", file)]);
    add_rows(&cluster, "n\n1\n2\n3\n");
    cluster.cli(&code, &["run", "--detach"]).exits(0);

    let wait_for_outcome = |text: &str| {
        wait_for(text, PATIENCE, || {
            let triggers = json(&cluster, &["triggers", "ls"]).to_string();
            if triggers.contains(text) { Ok(()) } else { Err(triggers) }
        });
    };
    add_rows(&cluster, "n\n1\n2\n3\n4\n5\n");
    wait_for_outcome("waiting for 3 new rows (has 2)");
    add_rows(&cluster, "PK\u{3}\u{4}");
    wait_for_outcome("cannot count its rows: rows.csv: the file is a zip archive");

    add_rows(&cluster, "n\n1\n2\n3\n4\n5\n6\n");
    wait_for_outcome("count-2");
    cluster.stop();
}

const PUBLISH: &str = r#"version: 3
name: publish
defaults: { resources: { cpu: 0.1 } }
stages:
  push: { run: 'echo pushed >$RUNYARD_SUMMARY' }
  lint: { run: 'true', cache: true }
  value: { run: 'echo a=1 >$RUNYARD_OUTPUT' }
  metric: { needs: push, run: 'echo ''{"loss": 1}'' >$RUNYARD_METRICS' }
"#;

#[test]
fn only_the_stages_with_nothing_to_restore_run_again() {
    let cluster = Cluster::shared(env!("CARGO_BIN_EXE_runyard"));
    let folder = cluster.folder("publish");
    write_files(&folder, &[("runyard.yaml", PUBLISH)]);
    for _ in 0..2 {
        cluster.cli(&folder, &["run", "--wait"]).exits(0);
    }

    let run = succeeded(&cluster, "publish-2");
    let cached = ["push", "lint", "value", "metric"].map(|it| task(&run, it)["cached"] == true);
    assert_eq!(cached, [false, true, false, true], "{run}");
}
