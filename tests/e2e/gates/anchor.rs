//! Tests gates that also compare the candidate with a fixed older version.

use super::{
    COPY_ROWS, PASSED, Project, REJECTED, assert_estimate, assert_gate_says, condition, rows, tasks,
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
    assert_gate_says(&third, &["accuracy fails: -7.00 pt", "against the anchor"]);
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
}

#[test]
fn gate_says_when_it_can_only_compare_the_candidate_with_itself() {
    let project = Project::new(ANCHORED, COPY_ROWS);
    run(&project, 400, PASSED);
    let other_ids = format!("{COPY_ROWS}; sed -i s/^e/f/ rows.csv");
    let second = project.run(&[("eval.sh", &other_ids)], PASSED);
    assert_gate_says(&second, &["could not check the champion", "cannot show a loss"]);
}
