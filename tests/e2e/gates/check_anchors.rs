//! Tests that each check of a gate has its own automatic anchor.

use runyard_harness::write_files;
use serde_json::Value;

use super::{COPY_ROWS, PASSED, Project, REJECTED, TRAIN, assert_gate_says, tasks};

/// The exit code of `runyard run` for an inconclusive verdict.
const INCONCLUSIVE: i32 = 9;

const GATE: &str = "    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute, anchor: { margin: 3pt } }
      inconclusive: block
      promote: { model: train.model, to: churn@champion }
      checks:
        gaining: { metric: a, min: 0.5, goal: max, margin: 2pt }
";
const LOSING: &str = "        losing: { metric: b, goal: max, margin: 2pt }\n";

/// Runs a model that has gained one point in `a` for `gains` weeks, and lost 0.6 of the 80% in `b` for `week`
/// weeks. Models differ on so many examples of `b` that one week's loss is not significant.
#[track_caller]
fn run(project: &Project, [gains, week]: [usize; 2], exit: i32) -> Value {
    let row = |id: usize| {
        let is_wrong = id < 640 + 24 * week || id / 160 == 10 + week;
        format!("e{id},{id},{},{}\n", u8::from(id >= 1200 - 40 * gains), u8::from(!is_wrong))
    };
    let rows = format!("id,cluster_id,a,b\n{}", (0..4000).map(row).collect::<String>());
    project.run(&[("model/rows.csv", &rows), ("model/week", &week.to_string())], exit)
}

fn cli(project: &Project, args: &[&str]) -> String {
    project.cluster.cli(&project.folder, args).exits(0).stdout
}

#[track_caller]
fn assert_report_says(project: &Project, run: &Value, part: &str) {
    let show = ["gate", "show", run["name"].as_str().expect("a run")];
    let report = project.cluster.cli(&project.folder, &show).stdout;
    assert!(report.contains(part), "no `{part}` in: {report}");
}

fn set_second_check(project: &Project, check: &str) {
    write_files(&project.folder, &[("runyard.yaml", &format!("{TRAIN}{GATE}{check}"))]);
}

/// Returns a project with four releases, of which the last has lost 1.8 points in `b`.
fn after_three_weeks() -> Project {
    let project = Project::new(&format!("{GATE}{LOSING}"), COPY_ROWS);
    for week in 0..4 {
        run(&project, [week, week], PASSED);
    }
    project
}

#[test]
#[ignore = "long: `each_check_is_compared_with_its_own_anchor_*` covers the rule"]
fn gains_in_one_check_do_not_carry_another_from_80_to_74_percent() {
    let project = after_three_weeks();
    let stopped = run(&project, [4, 4], INCONCLUSIVE);
    assert_gate_says(
        &stopped,
        &["losing is inconclusive: 0.77600 against the anchor churn@1's 0.80000"],
    );
    assert_report_says(&project, &stopped, "anchor of gaining: churn@4; anchor of losing: churn@1");
    assert_report_says(&project, &stopped, "it becomes the anchor of losing.");
    for stage in ["eval.champion", "eval.anchor"] {
        assert_eq!(tasks(&stopped, stage)[0]["cached"], true, "{stopped}");
    }
    for (check, anchor) in [("gaining", "churn@4"), ("losing", "churn@1")] {
        let diff = cli(&project, &["gate", "diff", "churn-5", "--anchor", "--check", check]);
        assert!(diff.contains(anchor), "{diff}");
    }

    set_second_check(&project, &LOSING.replace("losing", "renamed"));
    assert_gate_says(
        &run(&project, [3, 4], INCONCLUSIVE),
        &["renamed is inconclusive: 0.77600 against"],
    );

    // The approval moves the anchor of the check that stopped the model, and no other.
    cli(&project, &["gate", "approve", "churn-6", "--override-reason", "a leak is gone"]);
    let next = run(&project, [10, 10], REJECTED);
    assert_report_says(&project, &next, "anchor of renamed: churn@5; anchor of gaining: churn@4");

    cli(&project, &["rollback", "churn@champion"]);
    cli(&project, &["unpin", "churn", "--yes"]);
    let restored = run(&project, [10, 10], REJECTED);
    assert_report_says(
        &project,
        &restored,
        "anchor of gaining: churn@4; anchor of renamed: churn@1",
    );
    assert_eq!(project.champion(), 4);
}

#[test]
#[ignore = "long: `gain_or_stop_in_one_check_moves_only_its_own_anchor` covers the rule"]
fn anchors_outlive_a_removed_check_and_each_falls_back_alone() {
    let project = after_three_weeks();
    // A new check starts with the oldest anchor, so renaming a check with its metric erases no loss.
    set_second_check(&project, "        new: { metric: c, goal: max, margin: 2pt }\n");
    write_files(&project.folder, &[("eval.sh", &format!("{COPY_ROWS}; sed -i 1s/b/c/ rows.csv"))]);
    let renamed = run(&project, [4, 4], INCONCLUSIVE);
    assert_report_says(
        &project,
        &renamed,
        "new is new, and starts with the oldest anchor, churn@1",
    );

    write_files(&project.folder, &[("eval.sh", COPY_ROWS)]);
    set_second_check(&project, "");
    run(&project, [5, 2], PASSED);
    set_second_check(&project, LOSING);
    run(&project, [5, 3], PASSED);

    // Now the three baselines differ. The changed evaluation fails for the oldest one.
    let breaks_anchor = format!("{COPY_ROWS}; grep -qv 0 $RUNYARD_INPUT_MODEL/week");
    write_files(&project.folder, &[("eval.sh", &breaks_anchor)]);
    let stopped = run(&project, [5, 4], INCONCLUSIVE);
    let anchors = "anchor of gaining: churn@5; anchor of losing: churn@1 (its last results)";
    assert_report_says(&project, &stopped, anchors);
    assert_gate_says(&stopped, &["losing is inconclusive: 0.77600 against"]);
    assert_eq!(tasks(&stopped, "eval.anchor")[0]["cached"], false, "{stopped}");
    assert_eq!(tasks(&stopped, "eval.anchor-2")[0]["state"], "failed", "{stopped}");
}
