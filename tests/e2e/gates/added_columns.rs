//! Tests gates whose champion cannot be evaluated, because the test data has gained a column.

use super::{PASSED, Project, REJECTED, assert_estimate, condition};

const GATE: &str = "    results: [rows.csv, columns.sha256]
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute, anchor: { margin: 5pt } }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: train.model, to: churn@champion }
";

/// Returns an evaluation on test data with these `digests`. A model that lacks one of its columns fails
/// as `failure` says.
fn evaluation(digests: &str, failure: &str) -> String {
    format!(
        r#"printf '{digests}' >columns.sha256
[ $(wc -l <columns.sha256) = $(cat "$RUNYARD_INPUT_MODEL/columns") ] || {failure}
seq 500 | awk -v skill=$(cat "$RUNYARD_INPUT_MODEL/skill") -v error=$error \
  'BEGIN {{ print "id,correct,error" }} {{ print $1 "," ($1 % 100 < skill) "," error }}' >rows.csv
"#
    )
}

#[test]
fn released_results_stand_in_only_if_the_test_data_has_just_gained_columns() {
    let project = Project::new(GATE, "");
    let run = |skill: &str, digests: &str, failure, exit| {
        let (columns, script) = (digests.lines().count().to_string(), evaluation(digests, failure));
        let files = [("model/skill", skill), ("model/columns", &columns), ("eval.sh", &script)];
        project.record(&project.run(&files, exit))
    };
    run("50", "a  x\n", "exit 1", PASSED);

    let changed = run("70", "c  x\nb  y\n", "exit 1", REJECTED);
    assert_eq!(changed["verdict"], "cannot_test");

    let worse = run("30", "a  x\nb  y\n", "error=refused", REJECTED);
    assert_estimate(condition(&worse, "margin"), -0.2);

    let better = run("70", "a  x\nb  y\n", "exit 1", PASSED);
    assert_estimate(condition(&better, "margin"), 0.2);
    assert_estimate(condition(&better, "anchor_margin"), 0.2);
    let remarks = better["remarks"].to_string();
    assert_eq!(remarks.matches("only gained or renamed columns: `y`").count(), 1, "{remarks}");
}
