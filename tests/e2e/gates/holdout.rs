//! Tests the note on a worn test, and the second test that only releases take.

use std::time::Duration;

use runyard_harness::{CliOutput, wait_for, write_files};

use super::{PASSED, Project, REJECTED, tasks};
use crate::onboarding::git;

/// A model is its accuracy on each test, in percent.
const PIPELINE: &str = r#"version: 3
name: churn
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    code: [skill]
    run: mkdir out; cp skill out
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    test: { files: [eval.sh, first] }
    code: [eval.sh]
    run: sh eval.sh 1 $(cat first)
    results: rows.csv
  second:
    evaluates: { model: train.model }
    test: { files: [eval.sh] }
    code: [eval.sh]
    run: sh eval.sh 2 secret
    results: rows.csv
  holdout:
    gate:
      results: second
      holdout: true
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
  gate:
    needs: holdout
    if: git.tag == ''
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: train.model, to: churn@champion }
"#;

const SCORE: &str = r#"seq 1000 | awk -v skill=$(cut -d' ' -f$1 "$RUNYARD_INPUT_MODEL/skill") -v id=$2 '
  BEGIN { print "id,correct" } { print id $1 "," ($1 % 100 < skill) }' >rows.csv"#;

fn released() -> Project {
    let project = Project::new("", SCORE);
    project.run(&[("runyard.yaml", PIPELINE), ("first", "open"), ("skill", "60 50")], PASSED);
    project
}

fn cli(project: &Project, command: &str) -> CliOutput {
    project.cluster.cli(&project.folder, &command.split(' ').collect::<Vec<_>>())
}

fn wait_for_reason(project: &Project, (run, stage): (&str, &str), part: &str) {
    wait_for(part, Duration::from_secs(60), || {
        let run = project.cluster.run(run)?;
        let reason = tasks(&run, stage).first().and_then(|task| task["reason"].as_str());
        reason.is_some_and(|it| it.contains(part)).then_some(()).ok_or(run.to_string())
    });
}

#[test]
fn only_releases_take_the_holdout_and_its_reports_name_no_example() {
    let project = released();
    write_files(&project.folder, &[("skill", "70 40")]);
    assert!(cli(&project, "plan --no-promote -o json").stdout.contains("only releases take"));
    let trial = cli(&project, "run --wait --no-promote -o json").exits(PASSED).json();
    let states = ["second", "holdout", "gate"].map(|stage| &tasks(&trial, stage)[0]["state"]);
    assert_eq!(states, ["skipped", "skipped", "succeeded"]);

    // A run's name means the holdout only while that stops the release.
    project.run(&[], REJECTED);
    assert_eq!(project.champion(), 1);
    let report = cli(&project, "gate show churn-3 -o json").stdout;
    assert!(report.contains("churn-3/holdout") && !report.contains("secret"), "{report}");
    let refusal = cli(&project, "gate diff churn-3").exits(3).stderr;
    assert!(refusal.contains("is a holdout"), "{refusal}");
    cli(&project, "run --wait --only gate").exits(REJECTED);

    project.run(&[("skill", "70 55")], PASSED);
    assert!(cli(&project, "gate diff churn-5").exits(0).stdout.contains("open"));
    let report = cli(&project, "gate show churn-5/holdout -o json").json();
    let record = report["record_json"].as_str().expect("a record");
    assert!(record.contains("as_released") && !record.contains("churn-1/eval"), "{record}");
    assert_eq!(
        report["approval_effect"],
        "Nothing is promoted yet: the stage `gate` decides next."
    );

    let releases = cli(&project, "releases churn -o csv").exits(0).stdout;
    for scores in ["accuracy 0.6, holdout/accuracy 0.5", "accuracy 0.7, holdout/accuracy 0.55"] {
        assert!(releases.contains(scores), "{releases}");
    }

    project.run(&[("skill", "80 45")], REJECTED);
    cli(&project, "approve churn-6 --override-reason leak").exits(0);
    cli(&project, "watch churn-6").exits(PASSED);
    assert_eq!(project.champion(), 3);
}

#[test]
fn gate_asks_if_the_champion_changed_after_the_holdout() {
    let project = released();
    let late = "  late: { run: 'true', needs: holdout, approval: operator }\n  gate:\n    needs: [holdout, late]";
    let pipeline = PIPELINE.replace("  gate:\n    needs: holdout", late);
    write_files(&project.folder, &[("runyard.yaml", &pipeline), ("skill", "71 50")]);
    cli(&project, "run --detach").exits(0);
    wait_for_reason(&project, ("churn-2", "holdout"), "accuracy passes");

    write_files(&project.folder, &[("better/skill", "70 80")]);
    cli(&project, "models add churn better").exits(0);
    cli(&project, "models alias churn@champion 2 --override-reason better").exits(0);
    cli(&project, "approve churn-2/late --reason go").exits(0);
    wait_for_reason(&project, ("churn-2", "gate"), "only a new run compares the two on that test");
    assert_eq!(project.champion(), 2);
    cli(&project, "approve churn-2 --reason known").exits(0);
    assert_eq!(project.champion(), 3);
}

#[test]
#[ignore = "long: several releases with two tests each"]
fn revert_that_fails_the_holdout_needs_no_admin() {
    let project = Project::new("", SCORE);
    let commit = |skill| {
        write_files(
            &project.folder,
            &[("runyard.yaml", PIPELINE), ("first", "open"), ("skill", skill)],
        );
        for args in [&["init"][..], &["add", "."], &["commit", "-m", skill]] {
            git(&project.folder, args);
        }
    };
    for skill in ["60 50", "60 60"] {
        commit(skill);
        project.run(&[], PASSED);
    }

    commit("60 50");
    cli(&project, "run --detach").exits(0);
    wait_for_reason(&project, ("churn-3", "holdout"), "restores churn@1");
    cli(&project, "approve churn-3 --reason incident").exits(0);
    cli(&project, "watch churn-3").exits(PASSED);
    assert_ne!(project.champion(), 2);
}

#[test]
fn holdout_that_is_added_later_scores_the_champion() {
    let project = Project::new("", SCORE);
    let (start, end) = (PIPELINE.find("  second:"), PIPELINE.find("    if: git"));
    let without =
        [&PIPELINE[..start.expect("a stage")], &PIPELINE[end.expect("a key")..]].join("  gate:\n");
    project.run(&[("runyard.yaml", &without), ("first", "open"), ("skill", "60 50")], PASSED);
    project.run(&[("runyard.yaml", PIPELINE)], PASSED);
    let releases = cli(&project, "releases churn -o csv").exits(0).stdout;
    assert!(releases.contains("accuracy 0.6, holdout/accuracy 0.5"), "{releases}");
}

#[test]
#[ignore = "long: judges more than 20 models"]
fn verdict_mentions_wear_from_20_other_models_until_the_examples_are_new() {
    let project = released();
    let verdict = |files: &[(&str, &str)]| {
        write_files(&project.folder, files);
        let run = cli(&project, "run --wait --no-promote -o json").json();
        let name = run["name"].as_str().expect("a run");
        cli(&project, &format!("gate show {name} -o json")).json()
    };
    for other in 1..20 {
        let verdict = verdict(&[("skill", &format!("60 50 {other}"))]);
        assert!(!verdict.to_string().contains("wearing out"), "{verdict}");
    }

    // The second run is a rerun.
    for _ in 0..2 {
        let verdict = verdict(&[("skill", "60 50 20")]);
        for part in ["text", "markdown", "notes"] {
            let text = verdict[part].to_string();
            assert!(text.contains("20 other models") && text.contains("`holdout`"), "{text}");
        }
    }
    let fresh = verdict(&[("first", "fresh")]);
    assert!(fresh["verdict"] != "" && !fresh.to_string().contains("wearing out"), "{fresh}");
}
