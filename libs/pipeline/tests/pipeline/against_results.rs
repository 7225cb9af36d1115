//! Tests of gates that compare two evaluations of one run.

use runyard_pipeline::{StageKind, changed_gates};
use runyard_types::StageName;

use crate::common::{accepted, clean, only, refused};

const SOURCE: &str = "version: 3
name: t
stages:
  train: { run: fit, outputs: { model: m } }
  eval: { run: score, evaluates: { model: train.model } }
  trivial: { run: guess, results: rows.csv }
  check:
    gate:
      results: eval
      against: { results: trivial }
      checks: { a: { metric: correct, margin: 1pt } }
";

fn names<'a>(stages: impl IntoIterator<Item = &'a StageName>) -> String {
    Vec::from_iter(stages.into_iter().map(StageName::as_str)).join(" ")
}

#[test]
fn gate_needs_both_evaluations_with_their_seeds() {
    let seeded = SOURCE.replace("run: fit", "run: fit, seeds: 2");
    let both_seeded = seeded.replace("run: guess", "run: guess, inputs: { m: train.model }");
    for (source, needs) in [
        (SOURCE, "eval trivial"),
        (&seeded, "eval eval-seed2 trivial"),
        (&both_seeded, "eval eval-seed2 trivial trivial-seed2"),
    ] {
        let pipeline = clean(source);
        let stage = pipeline.stage("check").unwrap();
        let StageKind::Gate(gate) = &stage.kind else { panic!("{stage:?}") };

        assert_eq!((&gate.against, names(&gate.against_results).as_str()), (&None, "trivial"));
        assert_eq!(names(&stage.needs), needs);
        let lenders = pipeline.lenders(&[stage.name.clone()].into());
        assert_eq!(lenders.len(), pipeline.stages.len() - 1);
    }

    let unlinked = accepted(&seeded.replace("run: guess", "run: guess, needs: train"));
    assert!(unlinked.warnings[0].message.contains("`trivial` uses no output of the seeds"));
}

#[test]
fn invalid_baseline_gets_one_error() {
    for (baseline, expected) in [
        ("trivail", "unknown stage `trivail`"),
        ("train", "`train` is a task stage"),
        ("eval", "compares `eval` with itself"),
        ("trivial, model: m@champion", "both `results` and `model`"),
        ("trivial, anchor: { model: m@1, margin: 1pt }", "both `results` and `anchor`"),
        ("trivial, stored: allow", "both `results` and `stored`"),
        ("trivial, if-none: block", "both `results` and `if-none`"),
    ] {
        let error = only(&SOURCE.replace("results: trivial", &format!("results: {baseline}")));
        assert!(error.contains(expected), "{baseline}: {error}");
    }
    assert!(only(&SOURCE.replace("1pt", "1pt, method: wilson")).contains("can never pass"));
}

#[test]
fn output_or_stage_as_baseline_model_points_to_results() {
    for against in ["train.model", "{ model: train.model }", "trivial"] {
        let errors = refused(&SOURCE.replace("{ results: trivial }", against));
        assert!(errors[0].help.as_ref().unwrap().contains("against: { results: STAGE }"));
    }
}

#[test]
fn edits_to_the_baseline_stage_change_the_gate() {
    for (old, new) in [
        ("guess", "guess --badly"),
        ("guess", "guess, inputs: { m: 'model://m@1' }"),
        ("rows.csv", "worst.csv"),
        ("trivial", "other"),
    ] {
        let head = clean(&SOURCE.replace(old, new));
        assert_eq!(names(&changed_gates(&head, &clean(SOURCE))), "check", "{new}");
    }
}

#[test]
fn allowing_a_risk_changes_the_gate_but_dropping_it_does_not() {
    let allowing = clean(&SOURCE.replace("run: score", "run: score, allow: [unused-model]"));
    assert_eq!(names(&changed_gates(&allowing, &clean(SOURCE))), "check");
    assert_eq!(names(&changed_gates(&clean(SOURCE), &allowing)), "");
}
