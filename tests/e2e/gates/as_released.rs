//! Tests baselines that are evaluated as they were released, and a baseline from the same run.

use std::time::Duration;

use runyard_harness::{COORDINATOR, Cluster, wait_for, write_files};

use super::{
    BINARY, COPY_ROWS, Outcome, PASSED, Project, REJECTED, TRAIN, assert_estimate,
    assert_gate_says, condition, rows, run_to_decision, tasks,
};

const PIPELINE: &str = r#"version: 3
name: churn
params: { bonus: 0, judge: 0 }
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    seeds: 2
    code: [skill]
    run: mkdir out; cp skill out; echo $RUNYARD_SEED >out/seed
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    inputs: { data: "dataset://holdout@latest", base: "file:base" }
    test: { inputs: [data], files: [tests/**], params: [judge] }
    matrix: { axes: { shard: [a, b] } }
    code: [prompt]
    env: { JUDGE: "${{ params.judge }}", SHARD: "${{ matrix.shard }}" }
    run: |
      echo $RUNYARD_PARAM_BONUS $JUDGE >params
      skill=$(awk '{ sum += $1 + $2 } END { print sum }' "$RUNYARD_INPUT_MODEL/skill" "$RUNYARD_INPUT_BASE/skill" prompt params tests/*)
      seq "$(cat "$RUNYARD_INPUT_DATA/size")" |
        awk -v skill=$skill -v shard=$SHARD 'BEGIN { print "id,correct" } { print shard $1 "," ($1 % 100 < skill) }' >rows.csv
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute, anchor: { model: churn@1, margin: 5pt } }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: train.model, to: churn@champion }
"#;

/// Returns a project whose first run has released a model that scores 50%.
fn released(cluster: Cluster, pipeline: &str) -> Project {
    let project = Project::on(cluster, "", "");
    project.cluster.set_secret("JUDGE_KEY", "a long enough key");
    add_holdout(&project, "500");
    project.run(
        &[
            ("runyard.yaml", pipeline),
            ("skill", "49"),
            ("base/skill", "0"),
            ("prompt", "0"),
            ("tests/old", "1"),
        ],
        PASSED,
    );
    project
}

fn add_holdout(project: &Project, size: &str) {
    let folder = project.cluster.folder("holdout");
    write_files(&folder, &[("size", size)]);
    project.cluster.cli(&folder, &["datasets", "add", "holdout", "."]).exits(0);
}

#[test]
fn baselines_keep_their_own_parts_and_take_todays_test_after_collection_and_a_restart() {
    let mut project = released(Cluster::builder(BINARY).agents(1).start(), PIPELINE);
    let with_bonus = PIPELINE.replace("bonus: 0", "bonus: 1");
    let second =
        project.run(&[("runyard.yaml", &with_bonus), ("prompt", "2"), ("base/skill", "4")], PASSED);
    let record = project.record(&second);
    assert_estimate(condition(&record, "margin"), 0.07);
    assert_eq!(
        record["differences"]["model"],
        serde_json::json!(["file prompt", "input base", "parameter bonus (0 → 1)"])
    );
    for stage in ["eval.champion", "eval.champion-seed2"] {
        assert_eq!(tasks(&second, stage)[1]["cached"], true, "the test is unchanged: {second}");
    }
    assert_eq!(project.champion(), 1, "the weights are the same");

    // The second run made no version, so only its release keeps its code and its base.
    project.run(&[("prompt", "-4"), ("base/skill", "3")], REJECTED);
    let cli = |args: &[&str]| project.cluster.cli(&project.folder, args).exits(0);
    cli(&["storage", "retention", "--outputs", "1s", "--yes"]);
    wait_for("the third run's code to expire", Duration::from_secs(60), || {
        cli(&["storage", "gc", "--grace", "0s", "--yes"]);
        let run = project.cluster.run("churn-3")?;
        if run["code_expired"].is_string() { Ok(()) } else { Err(run.to_string()) }
    });
    project.cluster.kill(COORDINATOR);
    project.cluster.start(COORDINATOR);

    add_holdout(&project, "600");
    fs_err::remove_file(project.folder.join("tests/old")).expect("it is removed");
    let other_judge = PIPELINE.replace("judge: 0", "judge: 10");
    let last =
        project.run(&[("runyard.yaml", &other_judge), ("tests/new", "3"), ("skill", "70")], PASSED);
    let record = project.record(&last);
    assert_eq!(record["champion"]["examples"], 1200);
    assert_eq!(record["champion"]["siblings"][0]["examples"], 1200);
    assert_estimate(condition(&record, "margin"), 0.82 - 0.69);
    assert_estimate(condition(&record, "anchor_margin"), 0.82 - 0.62);
}

#[test]
fn champion_that_cannot_run_as_released_gets_todays_evaluation_and_the_gate_says_so() {
    let plain = PIPELINE.replace("    seeds: 2\n", "");
    let with_secret = plain.replace("stages:", "secrets: [JUDGE_KEY]\nstages:");
    let project = released(
        Cluster::shared(BINARY),
        &with_secret.replace("    matrix:", "    secrets: [JUDGE_KEY]\n    matrix:"),
    );
    project.cluster.cli(&project.folder, &["secrets", "rm", "JUDGE_KEY"]).exits(0);

    for (pipeline, reason) in [
        (plain.clone(), "its secret JUDGE_KEY no longer exists"),
        (plain.replace("[tests/**]", "[tests/**, prompt]"), "churn-1 declared another `test:`"),
        (plain.replace("[a, b]", "[a, b, c]"), "churn-1 had another `matrix`"),
    ] {
        write_files(&project.folder, &[("runyard.yaml", &pipeline), ("prompt", "-10")]);
        let (outcome, run) = run_to_decision(&project.cluster, &project.folder);
        assert_eq!(outcome, Outcome::Waits, "{run}");
        assert_gate_says(&run, &["50.00", "40.00"]);
        let remarks = project.record(&run)["remarks"].to_string();
        assert!(remarks.contains(reason), "{remarks}");
    }
}

#[test]
fn gate_compares_two_evaluations_of_one_run() {
    let stages = "    results: rows.csv
  trivial: { run: cp majority.csv rows.csv, results: rows.csv }
  gate:
    gate:
      results: eval
      against: { results: trivial }
      checks: { accuracy: { metric: correct, margin: 0 } }
      promote: { model: train.model, to: churn@champion }
";
    let project = Project::new(stages, COPY_ROWS);
    let worse = project.run(
        &[("majority.csv", &rows(0..1000, 300)), ("model/rows.csv", &rows(0..1000, 400))],
        REJECTED,
    );
    assert_estimate(condition(&project.record(&worse), "margin"), -0.1);

    let other_examples = project.run(&[("model/rows.csv", &rows(500..1000, 0))], REJECTED);
    assert_gate_says(&other_examples, &["500 only in trivial"]);

    project.run(&[("model/rows.csv", &rows(0..1000, 100))], PASSED);
    assert_eq!(project.champion(), 1);
}

const COMPARED: &str = "    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 2pt } }
      promote: { model: train.model, to: churn@champion }
";

#[test]
fn champion_finds_todays_test_input_at_its_path_in_the_repository() {
    let test = "    inputs: { data: 'file:data' }\n    test: { inputs: [data] }\n";
    let project = Project::new(&format!("{test}{COMPARED}"), "cp data/rows.csv .");
    project.run(&[("model/weights", "1"), ("data/rows.csv", &rows(0..1000, 300))], PASSED);
    let easier =
        project.run(&[("model/weights", "2"), ("data/rows.csv", &rows(0..1000, 100))], PASSED);
    assert_estimate(condition(&project.record(&easier), "margin"), 0.0);
}

#[test]
fn same_weights_on_a_changed_mount_are_tested_against_the_stored_results() {
    let base = tempfile::tempdir().expect("a folder");
    fs_err::set_permissions(base.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .expect("stages can read it");
    let cluster = Cluster::builder(BINARY).agents(1).mount(base.path()).start();
    let project = Project { folder: cluster.folder("churn"), cluster };
    let gate = COMPARED.replace("if-none", "stored: allow, if-none");
    let pipeline =
        format!("{TRAIN}    inputs: {{ base: 'mount:{}' }}\n{gate}", base.path().display());
    let files = [
        ("runyard.yaml", pipeline.as_str()),
        ("model/weights", "1"),
        ("eval.sh", r#"cp "$RUNYARD_INPUT_BASE/rows.csv" ."#),
    ];

    for (wrong, exit) in [(100, PASSED), (500, REJECTED)] {
        write_files(base.path(), &[("rows.csv", &rows(0..1000, wrong))]);
        project.run(&files, exit);
    }
}
