//! Tests gates over an evaluation that is split into shards.

use serde_json::{Value, json};

use super::{
    FAILED, PASSED, Project, REJECTED, assert_estimate, assert_gate_says, condition, rows, tasks,
};

const SHARDED: &str = "    matrix: { axes: { shard: [a, b] } }
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute, anchor: { model: churn@1, margin: 5pt } }
      checks:
        accuracy: { metric: correct, min: 0.5, margin: 2pt }
        shards: { metric: correct, min: 0.5, by: shard }
      promote: { model: train.model, to: churn@champion }
";

const COPY_SHARD: &str = r#"cp "$RUNYARD_INPUT_MODEL/$RUNYARD_MATRIX_SHARD.csv" rows.csv"#;

/// Runs a model that gets `wrong` of 1,000 examples wrong. Shard `b` starts at example `split`.
#[track_caller]
fn run(project: &Project, wrong: usize, split: usize, exit: i32) -> Value {
    let (a, b) = (rows(0..split, wrong), rows((split..1000).rev(), wrong));
    project.run(&[("model/a.csv", &a), ("model/b.csv", &b)], exit)
}

#[test]
fn shards_of_candidate_champion_and_anchor_are_joined_by_example_id() {
    let project = Project::new(SHARDED, COPY_SHARD);
    run(&project, 100, 500, PASSED);
    let second = run(&project, 50, 600, PASSED);
    assert!(tasks(&second, "eval.anchor").is_empty(), "the anchor is the champion: {second}");
    assert_estimate(condition(&project.record(&second), "anchor_margin"), 0.05);

    let third = run(&project, 150, 700, REJECTED);
    for stage in ["eval.champion", "eval.anchor"] {
        let cached: Vec<_> = tasks(&third, stage).iter().map(|task| &task["cached"]).collect();
        assert_eq!(cached, [true, true], "{third}");
    }
    let record = project.record(&third);
    for side in ["candidate", "champion", "anchor"] {
        assert_eq!(record[side]["examples"], 1000, "{record}");
        assert_eq!(record["sources"][side][1]["axes"], json!([["shard", "b"]]));
    }
    assert_estimate(condition(&record, "margin"), -0.10);
    assert_estimate(condition(&record, "anchor_margin"), -0.05);
    assert_eq!(record["checks"][1]["conditions"][1]["slice"], "b", "{record}");
    assert_eq!(project.champion(), 2);
}

#[test]
fn failed_shard_of_the_champion_is_named_and_nothing_is_promoted() {
    let project = Project::new(SHARDED, COPY_SHARD);
    run(&project, 100, 500, PASSED);
    // Only the new model has the file that shard `b` now needs.
    let script = format!(
        "{COPY_SHARD}; [ $RUNYARD_MATRIX_SHARD = a ] || cat \"$RUNYARD_INPUT_MODEL/vocabulary\""
    );
    let better = rows(0..500, 50);
    let second = project.run(
        &[("eval.sh", &script), ("model/vocabulary", "cat"), ("model/a.csv", &better)],
        REJECTED,
    );
    assert_gate_says(&second, &["failed to evaluate the champion", "churn-2/eval.champion[1]"]);
    assert_eq!(project.champion(), 1);

    // With the champion's released scores, nothing is left to compare.
    run(&project, 100, 500, PASSED);
}

#[test]
fn shard_that_fails_or_writes_no_rows_never_leaves_a_partial_result() {
    let always = SHARDED.replacen("  gate:\n", "  gate:\n    if: always()\n", 1);
    let script = format!("{COPY_SHARD}; [ $RUNYARD_MATRIX_SHARD = a ]");
    let project = Project::new(&always, &script);
    let failed = run(&project, 100, 500, FAILED);
    assert_gate_says(&failed, &["every evaluation task", "churn-1/eval[1]"]);

    let header = rows(0..0, 0);
    let empty = project.run(&[("eval.sh", COPY_SHARD), ("model/b.csv", &header)], REJECTED);
    assert_gate_says(&empty, &["shard=b/rows.csv"]);

    let script = format!("[ $RUNYARD_MATRIX_SHARD = b ] || {COPY_SHARD}");
    let missing = project.run(&[("eval.sh", &script)], FAILED);
    assert_gate_says(&missing, &["churn-3/eval[1]"]);
}
