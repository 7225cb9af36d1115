//! Tests the contracts between Runyard and user code, as its author sees them: messages, source
//! locations and exit codes.

use std::path::{Path, PathBuf};

use runyard_harness::{Cluster, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

fn repository(cluster: &Cluster, name: &str, pipeline: &str) -> PathBuf {
    let folder = cluster.folder(name);
    write_files(&folder, &[("runyard.yaml", pipeline)]);
    folder
}

/// Submits, waits, and returns the run with its only stage's reason.
#[track_caller]
fn failed(cluster: &Cluster, folder: &Path) -> (Value, String) {
    let said = cluster.cli(folder, &["run", "--wait", "-o", "json"]).exits(1);
    let run = said.json();
    let reason = run["stages"][0]["tasks"][0]["reason"].as_str().unwrap_or_default().to_owned();
    (run, reason)
}

#[test]
fn stage_too_large_for_any_node_warns_and_is_rejected_with_strict() {
    let cluster = Cluster::builder(BINARY).agents(2).gpus(2).start();
    let folder = repository(
        &cluster,
        "large",
        "version: 3\nname: large\nsecrets: IDLE\nstages:\n  a: { run: \"true\", resources: { gpu: 3 } }\n",
    );
    let refused = cluster.cli(&folder, &["run", "-d", "--strict"]).exits(6);
    for part in ["stage a", "no node has 3", "the largest has 2", "node-"] {
        assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
    }
    let none = cluster.cli(&folder, &["ps", "-a", "-o", "json"]).exits(0).json();
    assert_eq!(none["items"], serde_json::json!([]), "a refused one leaves nothing behind");
    let taken = cluster.cli(&folder, &["run", "-d"]).exits(0);
    assert!(taken.stderr.contains("warning: stage a: no node has 3"), "{taken}");
    // A warning that the coordinator also finds in the file is printed once, with its location.
    let idle = "secret `IDLE` is not used by any stage";
    for said in [&taken, &cluster.cli(&folder, &["plan"]).exits(0)] {
        assert_eq!(said.stderr.matches(idle).count(), 1, "{said}");
    }
    let why = cluster.cli(&folder, &["why", taken.stdout.trim()]).exits(0);
    assert!(why.stdout.contains("2/2"), "both nodes are counted: {why}");
    cluster.cli(&folder, &["cancel", taken.stdout.trim()]).exits(0);
}

#[test]
fn escaping_or_duplicate_outputs_are_rejected_at_submit() {
    let cluster = Cluster::shared(BINARY);
    let head = "version: 3\nname: bad\nstages:\n  a:\n    run: \"true\"\n    outputs:\n";
    for (name, outputs, line, part) in [
        ("twice", "      x: one\n      x: two\n", "7", "redefined here"),
        ("climbs", "      x: ../../etc\n", "7", "../../etc"),
        ("absolute", "      x: /etc\n", "7", "/etc"),
    ] {
        let folder = repository(&cluster, name, &format!("{head}{outputs}"));
        for verb in ["validate", "run"] {
            let refused = cluster.cli(&folder, &[verb]).exits(3);
            let place = format!("runyard.yaml:{line}:");
            assert!(refused.stderr.contains(&place), "`{place}` is missing in {refused}");
            assert!(refused.stderr.contains(part), "`{part}` is missing in {refused}");
        }
    }
}

#[test]
fn missing_symlink_or_pipe_output_fails_stage_and_is_named() {
    let cluster = Cluster::shared(BINARY);
    let one = |run: &str| {
        format!(
            "version: 3\nname: out\nstages:\n  a: {{ run: '{run}', outputs: {{ result: out }}, retry: 0 }}\n"
        )
    };
    for (name, run, parts) in [
        ("missing", "true", &["result", "out"][..]),
        ("link", "ln -s /etc out", &["result", "link"]),
        ("inner", "mkdir out; ln -s /etc/passwd out/x", &["result", "x", "link"]),
        ("pipe", "mkdir out; mkfifo out/p", &["result", "p", "pipe"]),
    ] {
        let folder = repository(&cluster, name, &one(run));
        let (run, reason) = failed(&cluster, &folder);
        for part in parts {
            assert!(reason.contains(part), "{name}: `{part}` is missing in {reason:?}: {run}");
        }
        assert_eq!(run["stages"][0]["tasks"][0]["outputs"], serde_json::json!([]), "{run}");
    }
}

#[test]
#[ignore = "long: the server's `input_lookup` and the agent's `mounts` tests cover the rules"]
fn stage_reading_a_mount_is_cached_until_the_mount_changes() {
    let share = tempfile::tempdir().expect("a folder");
    let share = share.path().canonicalize().expect("it is there");
    let cluster = Cluster::builder(BINARY).agents(2).mount(&share).start();
    let rows = share.join("rows.csv");
    std::fs::write(&rows, "1\n2\n").expect("written");
    let touch = || {
        let file = std::fs::File::options().append(true).open(&rows).expect("opened");
        let was = file.metadata().and_then(|meta| meta.modified()).expect("it has a time");
        file.set_modified(was + std::time::Duration::from_secs(1)).expect("touched");
    };
    let pipeline = |name: &str, digest: bool| {
        let from = format!("mount:{}", share.display());
        format!(
            "version: 3\nname: {name}\nstages:\n  count:\n    run: wc -l < share/rows.csv > lines\n    inputs: {{ share: {{ from: '{from}', at: share, digest: {digest} }} }}\n    outputs: {{ lines: lines }}\n"
        )
    };
    let run = |folder: &Path| {
        let run = cluster.cli(folder, &["run", "--wait", "-o", "json"]).exits(0).json();
        let task = run["stages"][0]["tasks"][0].clone();
        let why = task["cache_reason"].as_str().unwrap_or_default().to_owned();
        (task["cached"].as_bool().expect("it says"), why, task.to_string())
    };
    let listed = repository(&cluster, "listed", &pipeline("listed", false));
    let read = repository(&cluster, "read", &pipeline("read", true));
    for folder in [&listed, &read] {
        let (cached, _, task) = run(folder);
        assert!(!cached, "{task}");
        let (cached, _, task) = run(folder);
        assert!(cached, "nothing has changed: {task}");
    }
    touch();
    let (cached, why, task) = run(&listed);
    assert_eq!((cached, why.as_str()), (false, "changed: input share"), "{task}");
    let (cached, _, task) = run(&read);
    assert!(cached, "its bytes are the same: {task}");
    std::fs::write(&rows, "1\n2\n3\n").expect("written");
    for folder in [&listed, &read] {
        let (cached, why, task) = run(folder);
        assert_eq!((cached, why.as_str()), (false, "changed: input share"), "{task}");
    }
}

const JUDGED: &str = r#"version: 3
name: judged
params:
  rows: { type: string, default: good }
stages:
  train:
    run: mkdir m && cp "$RUNYARD_PARAM_ROWS.csv" m/rows.csv
    outputs: { model: { path: m, type: model } }
  eval:
    evaluates: { model: train.model }
    run: cp "$RUNYARD_INPUT_MODEL/rows.csv" rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: judged@champion, if-none: absolute }
      checks:
        score: { metric: score, goal: max, min: 0.5, margin: 0.02 }
      promote: { model: train.model, to: judged@champion }
"#;

/// Returns a CSV file with one row for each example ID in `from..to`.
fn rows(from: u32, to: u32, score: impl Fn(u32) -> &'static str) -> String {
    let lines = (from..to).map(|id| format!("{id},{}\n", score(id)));
    std::iter::once("example_id,score\n".to_owned()).chain(lines).collect()
}

#[test]
#[ignore = "long: the `gate` tests of the evaluation crate and of the state cover the rules"]
fn a7_untestable_model_is_never_promoted_and_gate_explains_why() {
    let cluster = Cluster::shared(BINARY);
    let folder = repository(&cluster, "judged", JUDGED);
    let score = |id: u32| if id.is_multiple_of(10) { "0" } else { "1" };
    write_files(
        &folder,
        &[
            ("good.csv", &rows(0, 200, score)),
            ("other.csv", &rows(100, 300, score)),
            ("one.csv", &rows(0, 1, |_| "1")),
            ("nan.csv", &rows(0, 200, |id| if id == 7 { "NaN" } else { score(id) })),
            ("infinite.csv", &rows(0, 200, |id| if id == 7 { "1e999" } else { score(id) })),
        ],
    );
    cluster.cli(&folder, &["run", "--wait"]).exits(0);
    for (rows, parts) in [
        ("other", &["do not match", "200"][..]),
        ("one", &["cannot estimate variance from a single example"]),
        ("nan", &["NaN"]),
        ("infinite", &["inf"]),
    ] {
        let said =
            cluster.cli(&folder, &["run", "--wait", "-o", "json", "-p", &format!("rows={rows}")]);
        let said = said.exits(7);
        let run = said.json();
        assert_eq!(run["gates"][0]["verdict"], "cannot_test", "{rows}: {run}");
        let name = run["name"].as_str().expect("a name");
        let shown = cluster.cli(&folder, &["gate", "show", name]).exits(7);
        for part in parts {
            assert!(shown.stdout.contains(part), "{rows}: `{part}` is missing in {shown}");
        }
        let models = cluster.cli(&folder, &["models", "get", "judged", "-o", "json"]).exits(0);
        let champion = models.json()["aliases"][0]["version"].clone();
        assert_eq!(champion, 1, "{rows}: nothing moved: {models}");
    }
}

#[test]
fn gate_uses_and_reports_stored_champion_results_when_allowed() {
    let cluster = Cluster::shared(BINARY);
    let allowed = JUDGED.replace("if-none: absolute", "if-none: absolute, stored: allow");
    let folder = repository(&cluster, "judged", &allowed);
    write_files(
        &folder,
        &[
            ("good.csv", &rows(0, 200, |id| if id.is_multiple_of(10) { "0" } else { "1" })),
            ("better.csv", &rows(0, 200, |id| if id.is_multiple_of(20) { "0" } else { "1" })),
            ("other.csv", &rows(100, 300, |_| "1")),
        ],
    );
    cluster.cli(&folder, &["run", "--wait"]).exits(0);
    // Change the evaluation, which would normally re-evaluate the champion.
    let changed = allowed.replace("rows.csv\" rows.csv", "rows.csv\" rows.csv && true");
    write_files(&folder, &[("runyard.yaml", &changed)]);
    let said = cluster.cli(&folder, &["run", "--wait", "-o", "json", "-p", "rows=better"]).exits(0);
    let run = said.json();
    let stages = run["stages"].as_array().expect("stages").iter();
    let stages: Vec<&str> = stages.filter_map(|stage| stage["name"].as_str()).collect();
    assert_eq!(stages, ["train", "eval", "gate"], "the champion was not judged again");
    let shown = cluster.cli(&folder, &["gate", "show", run["name"].as_str().expect("a name")]);
    let shown = shown.exits(0);
    let told = "compared with stored results from an earlier evaluation of judged@1";
    assert!(shown.stdout.contains(told), "{shown}");
    // The two result sets must still join completely.
    let said = cluster.cli(&folder, &["run", "--wait", "-o", "json", "-p", "rows=other"]).exits(7);
    assert_eq!(said.json()["gates"][0]["verdict"], "cannot_test", "{said}");
}
