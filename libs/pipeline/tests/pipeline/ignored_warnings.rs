//! Tests `ignore-warnings:`, and which warnings belong in a verdict.

use runyard_pipeline::{all_snapshot_warnings, snapshot_warnings};

use crate::common::{accepted, clean, codes, only, with_task};

const WARNED: &str = "version: 3
name: t
x-checks: &checks { error: { metric: loss, goal: max, max: 2, margin: 0.1 } }
stages:
  train: { run: x, outputs: { model: { path: out, type: model }, test: test } }
  eval:
    run: x ${RUNYARD_INPUT_B:-}
    code: [scr]
    evaluates: { model: train.model }
    inputs: { data: train.test }
    test: { inputs: [data], files: [] }
  gate: { gate: { results: eval, against: { model: m@live }, checks: *checks } }
";

fn ignoring(codes: &str, source: &str) -> String {
    format!("ignore-warnings: {codes}\n{source}")
}

#[test]
fn only_the_listed_warnings_are_silenced() {
    let shown = |codes: &str| {
        let warnings = accepted(&ignoring(codes, WARNED)).warnings;
        Vec::from_iter(warnings.iter().map(|warning| warning.code.as_str()))
    };
    assert_eq!(shown("[]"), ["RY0507", "RY0503"]);
    assert_eq!(shown("RY0503"), ["RY0507"]);
    assert_eq!(shown("[ry0507, RY0516]"), ["RY0503"]);
}

#[test]
fn warnings_about_gates_and_evaluations_are_kept_for_a_base_that_does_not_silence_them() {
    let warnings = accepted(&ignoring("RY0503", WARNED)).verdict_warnings;
    let found = Vec::from_iter(warnings.iter().map(|it| (it.stage.as_str(), it.code.as_str())));
    assert_eq!(found, [("eval", "RY0503"), ("gate", "RY0507")]);
    assert!(warnings[1].message.contains("; remove `goal`"), "{warnings:?}");
}

#[test]
fn warnings_about_the_snapshot_are_silenced() {
    let shown = snapshot_warnings(&accepted(WARNED).pipeline, &[], &[]).concat();
    assert!(shown.ends_with("(RY0519)"), "{shown}");
    let silenced = accepted(&ignoring("RY0519", WARNED)).pipeline;
    assert_eq!(snapshot_warnings(&silenced, &[], &[]), [""; 0]);
    assert_eq!(all_snapshot_warnings(&silenced, &[]).len(), 1);
}

#[test]
fn code_of_a_retired_warning_is_accepted() {
    assert!(clean(&ignoring("[RY0601, ry0523]", &with_task(""))).ignored_warnings.is_empty());
}

#[test]
fn unknown_codes_and_errors_cannot_be_ignored() {
    let error = |code| only(&ignoring(code, &with_task("")));
    assert_eq!(error("RY05"), "1:18 RY0114 unknown warning code `RY05`");
    assert!(error("RY0105").ends_with("RY0105 (unknown key) is an error, which cannot be ignored"));
    // RY0113 is the code of a warning too.
    assert_eq!(codes(&ignoring("RY0113", &with_task("nodes: 0"))), ["RY0113"]);
}

#[test]
fn file_without_the_key_is_stored_as_before() {
    assert!(!clean(&with_task("")).to_canonical_json().contains("warnings"));
}
