//! Tests an input's `rows:`, and the conditions of dataset triggers.

use runyard_pipeline::{Pipeline, SelectedRows, TriggerConditions, add_preparation_stages};
use runyard_types::{DurationMs, TimestampMs};

use crate::common::{accepted, clean, name, only, task, with_stages, with_task};

fn with_rows(rest: &str) -> String {
    format!("inputs: {{ i: {{ from: 'dataset://d', {rest} }} }}")
}

#[test]
fn selector_prints_as_it_was_written() {
    for text in [
        "rows: labelled",
        "rows: { last: 7d }",
        "rows: { last: 90m }",
        "rows: { min-score: 1 }",
        "rows: { min-score: -0.7, last: 7d }",
        "rows: { last: 7d, exclude-keys: older }",
        "rows: { skip-last: 12.5% }",
        "rows: { skip-last: 500, last: 1500ms }",
    ] {
        let selector = task(&with_rows(text)).inputs[&name("i")].rows;
        assert_eq!(selector.expect("it has one").to_string(), text);
    }

    let rows = SelectedRows { count: 2, oldest: TimestampMs(1_500), newest: TimestampMs(60_000) };
    assert_eq!(rows.to_string(), "2 rows from 1970-01-01T00:00:01Z to 1970-01-01T00:01:00Z");
}

#[test]
fn invalid_selectors_are_explained() {
    for (text, words) in [
        ("rows: 7d", "invalid `rows: 7d`"),
        ("rows: { last: 0.2 }", "invalid `last`"),
        ("rows: { last: 101% }", "invalid `last`"),
        ("rows: { min-score: 0.0000001 }", "too many digits"),
        ("rows: { last: 0 }", "between 1 and"),
        ("rows: { last: 2w }", "not a duration"),
        ("rows: { skip-last: 7d, last: 7d }", "leaves no row"),
        ("rows: { skip-last: 100% }", "leaves no row"),
        ("rows: labelled, include: a", "`include` is not allowed with `rows`"),
        ("rows: { last: 7d, exclude-keys: newer }", "without `skip-last`"),
        ("optional: true", "`optional` requires `rows`"),
    ] {
        let error = only(&with_task(&with_rows(text)));
        assert!(error.contains(words), "{text}: {error}");
    }
    let remote = with_task("inputs: { i: { from: 's3://b/a', rows: labelled } }");
    assert!(only(&remote).contains("only allowed with `dataset://`"));
}

fn needs(pipeline: &Pipeline, stage: &str) -> String {
    let needs = &pipeline.stage(stage).expect("a stage").needs;
    Vec::from_iter(needs.iter().map(ToString::to_string)).join(" ")
}

#[test]
fn checks_overlap_and_the_gate_of_a_deployment_wait_for_selections() {
    let mut pipeline = accepted(&with_stages(
        "  train:
    run: x
    inputs: { old: { from: 'dataset://d', rows: { skip-last: 1d }, checks: { min-rows: 1 } } }
    outputs: { model: out }
    overlap: { train: old, test: eval.test, on: id }
  eval:
    run: x
    evaluates: { model: train.model }
    inputs: { test: { from: 'dataset://d', rows: { last: 1d } } }
  gate:
    gate:
      results: eval
      checks: { accuracy: { metric: accuracy, min: 0.5 } }
      promote: { model: train.model, to: m@champion }
  serve:
    needs: [gate]
    inputs: { index: { from: 'dataset://d', rows: labelled } }
    deploy: { name: m, model: m@champion, run: x }
",
    ))
    .pipeline;
    add_preparation_stages(&mut pipeline, |_| None);

    assert_eq!(needs(&pipeline, "old.check"), "old.select");
    assert_eq!(needs(&pipeline, "train.overlap"), "old.select test.select");
    assert_eq!(needs(&pipeline, "eval"), "test.select train");
    assert!(needs(&pipeline, "gate").contains("index.select"));
}

#[test]
fn dataset_trigger_takes_names_and_conditions() {
    let file =
        |list: &str| with_stages(&format!("  a: {{ run: x }}\ntriggers: {{ dataset: {list} }}\n"));
    let triggers = clean(&file("[b, { name: a, min-new-rows: 5, cool-down: 1s }]")).triggers;

    let conditions =
        TriggerConditions { min_new_rows: 5, min_new_labels: 0, cool_down: DurationMs(1_000) };
    assert_eq!(triggers.dataset.len(), 2);
    assert_eq!(triggers.dataset_conditions, [("a".parse().expect("a name"), conditions)].into());
    assert!(only(&file("[a, { name: a, cool-down: 1s }]")).contains("listed twice"));
}

#[test]
fn trigger_on_the_files_own_capture_should_have_conditions() {
    let is_warned = |trigger: &str| {
        let parsed = accepted(&with_stages(&format!(
            "  serve: {{ deploy: {{ name: m, model: m@champion, run: x, capture: {{ to: t }} }} }}\n\
             triggers: {{ dataset: [{trigger}] }}\n"
        )));
        parsed.warnings.iter().any(|warning| warning.message.contains("every period"))
    };
    assert!(is_warned("t") && is_warned("{ name: t }"));
    assert!(!is_warned("other") && !is_warned("{ name: t, cool-down: 1d }"));
}
