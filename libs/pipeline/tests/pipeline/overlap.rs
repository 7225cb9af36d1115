//! Tests `overlap:`.

use std::collections::BTreeSet;

use runyard_pipeline::{
    CheckLimit, OverlapMatch, Pipeline, add_preparation_stages, changed_gates,
    remove_overlap_checks,
};
use runyard_types::StageName;

use crate::common::{accepted, only, with_stages};

const CHECK: &str = "{ train: data, test: eval.data, on: [text], max: 1% }";

/// Returns a file in which `train` has the `overlap`, and `eval` takes its data from `test_data`.
fn file(overlap: &str, test_data: &str) -> String {
    with_stages(&format!(
        "  split: {{ run: x, outputs: {{ rows: rows }} }}
  train:
    run: x
    inputs: {{ data: {{ from: 'dataset://learn', at: here, checks: {{ min-rows: 1 }} }} }}
    overlap: {overlap}
    outputs: {{ model: m }}
  eval: {{ run: x, evaluates: {{ model: train.model }}, inputs: {{ data: '{test_data}' }} }}
  gate: {{ gate: {{ results: eval, checks: {{ c: {{ metric: correct, min: 0.5 }} }} }} }}
"
    ))
}

fn expanded(test_data: &str) -> Pipeline {
    let mut pipeline = accepted(&file(CHECK, test_data)).pipeline;
    add_preparation_stages(&mut pipeline, |_| None);
    pipeline
}

fn needs(pipeline: &Pipeline, stage: &str) -> String {
    let needs = pipeline.stage(stage).expect("it exists").needs.iter();
    needs.map(StageName::as_str).collect::<Vec<_>>().join(" ")
}

#[test]
fn overlap_copies_the_inputs_that_it_names() {
    let written = "{ train: { input: data, files: a/ }, test: eval.data, on: text, match: exact }";
    let pipeline = accepted(&file(written, "dataset://holdout@2")).pipeline;
    let [check] = &pipeline.stage("train").expect("it exists").overlap[..] else { panic!() };

    assert_eq!(check.test.input.source.to_string(), "dataset://holdout@2");
    assert_eq!((check.train.input.at.as_ref(), check.train.input.checks.len()), (None, 0));
    assert_eq!(check.train.files, ["a/"]);
    assert_eq!((check.max, check.matching), (CheckLimit(0.0), OverlapMatch::Exact));
}

#[test]
fn built_in_stage_shares_the_fetch_and_is_removed_with_it() {
    let mut pipeline = expanded("s3://bucket/test/");
    assert_eq!(needs(&pipeline, "train.overlap"), "test.fetch test.pin");
    assert_eq!(needs(&pipeline, "train"), "data.check test.fetch test.pin train.overlap");
    assert_eq!(needs(&pipeline, "eval"), "test.fetch test.pin train");

    remove_overlap_checks(&mut pipeline);
    assert_eq!(needs(&pipeline, "train"), "data.check");
}

#[test]
fn producer_of_the_test_data_is_needed_but_is_no_origin_of_the_model() {
    let pipeline = expanded("split.rows");
    assert_eq!(needs(&pipeline, "train.overlap"), "split");

    let train: BTreeSet<StageName> = ["train".parse().expect("a name")].into();
    assert_eq!(pipeline.cached_upstream(&train), ["split".parse().expect("a name")].into());
    assert_eq!(pipeline.lenders(&train), BTreeSet::new());
}

#[test]
fn seeds_share_a_comparison_unless_each_has_its_own_split() {
    for (split_keys, train_keys, expected) in [("", "seeds: 2,", 1), ("seeds: 2,", "", 2)] {
        let text = with_stages(&format!(
            "  split: {{ run: x, {split_keys} outputs: {{ a: a, b: b }} }}
  train: {{ run: x, {train_keys} inputs: {{ data: split.a }}, overlap: {CHECK}, outputs: {{ model: m }} }}
  eval: {{ run: x, evaluates: {{ model: train.model }}, inputs: {{ data: split.b }} }}
"
        ));
        let mut pipeline = accepted(&text).pipeline;
        add_preparation_stages(&mut pipeline, |_| None);

        let stages = pipeline.stages.iter().filter(|it| it.name.as_str().ends_with(".overlap"));
        assert_eq!(stages.count(), expected, "{text}");
    }
}

#[test]
fn weaker_overlap_counts_as_a_changed_gate_but_new_data_does_not() {
    let base = accepted(&file(CHECK, "dataset://holdout@1")).pipeline;
    let is_changed = |overlap: &str, test_data: &str| {
        let changed = changed_gates(&accepted(&file(overlap, test_data)).pipeline, &base);
        assert!(changed.iter().all(|name| name.as_str() == "train.overlap"), "{changed:?}");
        !changed.is_empty()
    };

    assert!(!is_changed(CHECK, "dataset://holdout@2"));
    assert!(!is_changed(&CHECK.replace("1%", "0"), "dataset://holdout@1"));
    for (old, new) in [("1%", "2%"), ("1%", "1%, match: exact"), ("[text]", "[text, id]")] {
        assert!(is_changed(&CHECK.replace(old, new), "dataset://holdout@1"), "{new}");
    }
}

#[test]
fn swapped_sides_are_refused_unless_ignored() {
    let swapped = file("{ train: eval.data, test: data, on: text }", "dataset://holdout");
    assert!(only(&swapped).contains("`train` names"));
    accepted(&format!("ignore-warnings: [RY0114]\n{swapped}"));
    accepted(&file(CHECK, "dataset://holdout"));
}

#[test]
fn invalid_overlap_is_explained() {
    for (old, new, words) in [
        ("eval.data", "eval.rows", "stage `eval` has no input `rows`"),
        ("eval.data", "'dataset://d'", "stage `train` has no input"),
        ("eval.data", "data", "with itself"),
        ("eval.data", "eval.model", "is a model"),
        ("on: [text], ", "", "missing the required key `on`"),
        ("1%", "1", "a share of the test rows"),
        ("1%", "-1%", "a share of the test rows"),
    ] {
        let found = only(&file(&CHECK.replace(old, new), "dataset://holdout"));
        assert!(found.contains(words), "{new}: {found}");
    }
    assert!(only(&file(CHECK, "train.model")).contains("depends on itself"));
}
