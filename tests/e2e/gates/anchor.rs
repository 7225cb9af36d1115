//! Tests gates that also compare the candidate with an older version.

use runyard_harness::write_files;

use super::{
    COPY_ROWS, Outcome, PASSED, Project, REJECTED, assert_estimate, assert_gate_says, condition,
    rows, run_to_decision, tasks,
};

const ANCHORED: &str = "    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute, anchor: { model: churn@1, margin: 5pt } }
      checks:
        accuracy: { metric: correct, min: 0.5, margin: 5pt }
      promote: { model: train.model, to: churn@champion }
";

/// Runs a model that gets `wrong` of 4,000 examples wrong.
#[track_caller]
fn run(project: &Project, wrong: usize, exit: i32) -> serde_json::Value {
    project.run(&[("model/rows.csv", &rows(0..4000, wrong))], exit)
}

#[test]
#[ignore = "long: `gates::matrix` and the test of an anchor's stored results cover the rules"]
fn anchor_stops_a_chain_of_promotions_that_are_each_no_worse() {
    let project = Project::new(ANCHORED, COPY_ROWS);
    run(&project, 400, PASSED);
    let second = run(&project, 540, PASSED);
    assert!(tasks(&second, "eval.anchor").is_empty(), "the anchor is the champion: {second}");
    assert_estimate(condition(&project.record(&second), "anchor_margin"), -0.035);

    let third = run(&project, 680, REJECTED);
    assert_gate_says(&third, &["accuracy fails: 83.00 % against the anchor's 90.00 %, -7.00 pt"]);
    let record = project.record(&third);
    assert_eq!(condition(&record, "margin")["verdict"], "pass", "{record}");
    assert_eq!(record["anchor"]["label"], "churn@1");
    assert_eq!(record["sources"]["anchor"][0]["task"], "churn-3/eval.anchor");
    for stage in ["eval.champion", "eval.anchor"] {
        assert_eq!(tasks(&third, stage)[0]["cached"], true, "{third}");
    }
    assert_eq!(project.champion(), 2);

    // A changed evaluation scores all three models again.
    let changed = project.run(&[("eval.sh", &format!("{COPY_ROWS}; true"))], REJECTED);
    for stage in ["eval", "eval.champion", "eval.anchor"] {
        assert_eq!(tasks(&changed, stage)[0]["cached"], false, "{changed}");
    }
}

#[test]
fn anchor_that_does_not_exist_blocks_every_model_but_the_first() {
    let project = Project::new(&ANCHORED.replace("churn@1", "churn@launch"), COPY_ROWS);
    run(&project, 400, PASSED);
    let second = run(&project, 300, REJECTED);
    assert_gate_says(&second, &["alias `churn@launch` not found", "set `anchor` to"]);
    assert_eq!(project.champion(), 1);
}

#[test]
fn anchor_is_judged_by_its_stored_results_if_they_are_allowed() {
    let project = Project::new(&ANCHORED.replace("if-none", "stored: allow, if-none"), COPY_ROWS);
    run(&project, 400, PASSED);
    run(&project, 540, PASSED);
    let sources = &project.record(&run(&project, 680, REJECTED))["sources"];
    assert_eq!(sources["champion"][0]["task"], "churn-2/eval");
    assert_eq!(sources["anchor"][0]["task"], "churn-1/eval");

    // Stored results of other examples are of no use, so both models are evaluated.
    let fewer = project.run(&[("eval.sh", &format!("{COPY_ROWS}; sed -i 2d rows.csv"))], REJECTED);
    let record = project.record(&fewer);
    assert_eq!(record["verdict"], "fail");
    assert_eq!(record["sources"]["champion"][0]["task"], "churn-4/eval.champion");
}

#[test]
fn automatic_anchor_follows_gains_people_and_rollbacks_and_outlives_its_evaluation() {
    let project = Project::new(&ANCHORED.replace("model: churn@1, ", ""), COPY_ROWS);
    let anchor_of =
        |wrong, exit| project.record(&run(&project, wrong, exit))["anchor"]["label"].clone();
    let cli = |args: &[&str]| project.cluster.cli(&project.folder, args).exits(0);

    run(&project, 500, PASSED);
    assert_eq!(anchor_of(400, PASSED), "churn@1");
    assert_eq!(anchor_of(540, PASSED), "churn@2");
    assert_eq!(anchor_of(680, REJECTED), "churn@2");
    cli(&["gate", "approve", "churn-4", "--override-reason", "a leak is gone"]);
    assert_eq!(anchor_of(2000, REJECTED), "churn@4");
    cli(&["rollback", "churn@champion"]);
    cli(&["unpin", "churn", "--yes"]);

    // This evaluation fails for the anchor, which alone is right on that example.
    let breaks_anchor = format!("{COPY_ROWS}; grep -q e450,0 rows.csv || exit 1");
    write_files(&project.folder, &[("eval.sh", &breaks_anchor)]);
    let record = project.record(&run(&project, 690, REJECTED));
    assert_eq!(record["spec"]["anchor_evaluation"], "earlier");
    assert_estimate(condition(&record, "anchor_margin"), -0.0725);

    let other_ids = format!("{breaks_anchor}; sed -i s/^e/f/ rows.csv");
    write_files(&project.folder, &[("eval.sh", &other_ids)]);
    let (outcome, asked) = run_to_decision(&project.cluster, &project.folder);
    assert_eq!(outcome, Outcome::Waits);
    assert_gate_says(&asked, &["makes this release the anchor"]);
    cli(&["gate", "approve", "churn-7", "--reason", "a new test"]);
    assert_eq!(anchor_of(700, PASSED), "churn@5");
}

#[test]
fn gate_says_when_it_can_only_compare_the_candidate_with_itself() {
    let project = Project::new(ANCHORED, COPY_ROWS);
    run(&project, 400, PASSED);
    let other_ids = format!("{COPY_ROWS}; sed -i s/^e/f/ rows.csv");
    let second = project.run(&[("eval.sh", &other_ids)], PASSED);
    assert_gate_says(&second, &["could not check the champion", "cannot show a loss"]);
}

#[test]
fn approval_of_a_raised_bound_is_not_asked_for_again() {
    let asking = ANCHORED.replace("model: churn@1, ", "") + "      inconclusive: ask\n";
    let project = Project::new(&asking, COPY_ROWS);
    run(&project, 400, PASSED);

    let raised = format!("{}{}", super::TRAIN, asking.replace("min: 0.5", "min: 0.9"));
    write_files(&project.folder, &[("runyard.yaml", &raised)]);
    assert_eq!(run_to_decision(&project.cluster, &project.folder).0, Outcome::Waits);
    project
        .cluster
        .cli(&project.folder, &["gate", "approve", "churn-2", "--reason", "close enough"])
        .exits(0);
    assert_eq!(run_to_decision(&project.cluster, &project.folder).0, Outcome::Released);
}

#[test]
#[ignore = "long: the parser's and the evaluation's tests cover each default"]
fn shortest_gate_anchors_a_relative_margin_and_rejects_a_missing_gain() {
    let gate = |margin: &str| {
        format!(
            "    results: rows.csv\n  gate:\n    gate:\n      promote: {{ to: churn@champion }}\n      \
             checks: {{ correct: {{ min: 0.5, margin: {margin} }} }}\n"
        )
    };
    let project = Project::new(&gate("5% relative"), COPY_ROWS);
    for wrong in [400, 520, 620] {
        run(&project, wrong, PASSED);
    }
    let decayed = run(&project, 740, REJECTED);
    assert_gate_says(&decayed, &["81.50 % against the anchor's 90.00 %", "margin 7.5 % relative"]);

    let project = Project::new(&gate("0"), COPY_ROWS);
    run(&project, 400, PASSED);
    let inconclusive = 9;
    run(&project, 399, inconclusive);
    assert_eq!(project.champion(), 1);
}
