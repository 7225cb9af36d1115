//! Tests how a gate's result is shown: its summary, its Markdown report and `runyard gate diff`.

use runyard_harness::{Cluster, write_files};
use serde_json::json;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

/// The model is its own predictions, in two shards.
const PIPELINE: &str = r#"version: 3
name: pets
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    run: mkdir m && cp 0.csv 1.csv m
    outputs: { model: { path: m, type: model } }
  eval:
    evaluates: { model: train.model }
    matrix: { axes: { shard: [0, 1] } }
    run: cp "$RUNYARD_INPUT_MODEL/$RUNYARD_MATRIX_SHARD.csv" rows.csv
    results: { files: rows.csv, columns: { y_true: gold, y_pred: guess } }
  gate:
    gate:
      results: eval
      against: { model: pets@champion, if-none: absolute, anchor: none }
      show: [question]
      checks:
        floor: { metric: accuracy, min: 0.5 }
        accuracy: { metric: accuracy, min: 0.5, margin: 2pt }
      promote: { model: train.model, to: pets@champion }
"#;

/// Returns one of two shards of 300 examples from three clinics; `wrong` selects the incorrect ones.
fn shard(number: usize, wrong: fn(usize) -> bool) -> String {
    let row = |i: usize| {
        let [gold, guess] = [i, i + usize::from(wrong(i))].map(|at| ["cat", "dog"][at % 2]);
        format!("e{i:03},{gold},{guess},{},what is {i}?\n", ["north", "south", "west"][i % 3])
    };
    let rows: String = (number * 150..(number + 1) * 150).map(row).collect();
    format!("id,gold,guess,clinic,question\n{rows}")
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in\n{text}");
    }
}

#[test]
fn rejected_model_shows_its_checks_and_the_examples_and_slices_that_changed() {
    let cluster = Cluster::shared(BINARY);
    let folder = cluster.folder("pets");
    let cli = |args: &[&str], exit| cluster.cli(&folder, args).exits(exit);
    let run = |wrong, exit| {
        let shards = [0, 1].map(|number| shard(number, wrong));
        write_files(
            &folder,
            &[("runyard.yaml", PIPELINE), ("0.csv", &shards[0]), ("1.csv", &shards[1])],
        );
        cli(&["run"], exit)
    };
    run(|i| i == 0, 0);
    let first = cli(&["gate", "diff", "pets-1"], 0).stdout;
    assert_has(&first, &["had no champion", "WORST", "e000", "stop at 10"]);
    let first = cli(&["gate", "diff", "pets-1", "--columns", "guess", "-o", "csv"], 0).stdout;
    assert!(first.starts_with("id,change,baseline,candidate,guess\ne000,new,,0,dog\n"), "{first}");
    assert_eq!(first.lines().count(), 301);

    let rejected = run(|i| i % 6 == 1, 7);
    assert_has(
        &rejected.stderr,
        &["gate: failed: accuracy fails: ", " %, -16.33 pt", "\n  floor passes: "],
    );
    let shown = cli(&["gate", "show", "pets-2"], 7).stdout;
    assert_has(&shown, &["\n  accuracy fails: ", "\n  floor passes: ", "50 examples got worse"]);

    let diff = cli(&["gate", "diff", "pets-2", "-o", "json"], 0).json();
    assert_eq!(diff["counts"], json!({ "worse": 50, "better": 1, "same": 249, "left_out": 0 }));
    let (last_worse, better) = (&diff["items"][49], &diff["items"][50]);
    assert_eq!([&last_worse["id"], &better["id"], &better["change"]], ["e295", "e000", "better"]);
    assert_eq!(last_worse["baseline"]["columns"]["guess"], "dog");
    assert_eq!(last_worse["candidate"]["columns"]["guess"], "cat");
    let worst_slice = json!({
        "column": "clinic", "value": "south", "examples": 100, "baseline": 1.0, "candidate": 0.5,
    });
    assert_eq!(diff["slices"][0], worst_slice);

    let csv =
        cli(&["gate", "diff", "pets-2", "--columns", "question,guess", "-o", "csv"], 0).stdout;
    let start = "id,change,baseline,candidate,question,guess,baseline.guess\n\
                 e001,worse,1,0,what is 1?,cat,dog\n";
    assert!(csv.starts_with(start) && csv.lines().count() == 52, "{csv}");

    let text = cli(&["gate", "diff", "pets-2", "-n", "2"], 0);
    assert_has(&text.stdout, &["e007", "guess: dog → cat", "what is 7?", "clinic = south"]);
    assert!(!text.stdout.contains("e013") && !text.stderr.contains("warning"), "{text}");
    for (verb, exit) in [("show", 7), ("diff", 0)] {
        let markdown = cli(&["gate", verb, "pets-2", "-o", "markdown"], exit).stdout;
        assert_has(&markdown, &["| e001 | 1 | 0 |", "what is 1?"]);
        assert!(!markdown.contains("south") && !markdown.contains("dog"), "{markdown}");
    }
    for (flags, remedy) in [
        (&["--check", "f1"][..], "available checks: "),
        (&["--columns", "site"], "available columns: "),
        (&["--anchor"], "had no anchor"),
    ] {
        assert_has(&cli(&[&["gate", "diff", "pets-2"], flags].concat(), 5).stderr, &[remedy]);
    }
}
