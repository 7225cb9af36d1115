//! Tests `for-each`, and the inputs of data that grows.

use std::collections::BTreeMap;

use runyard_pipeline::{FanOut, parse, parse_with_params};

use crate::common::{name, task, with_task};

#[test]
fn for_each_takes_the_options_of_a_matrix() {
    let stage = task(
        "inputs: { i: { from: 'dataset://d', optional: true } }\nfor-each: i\nmatrix: { max-parallel: 2 }",
    );
    assert_eq!(stage.fan_out(), FanOut::Shards("i"));
    assert_eq!(stage.matrix.and_then(|it| it.max_parallel), Some(2));
}

#[test]
fn misplaced_keys_are_refused() {
    for (lines, expected) in [
        ("for-each: i", "not an input"),
        ("inputs: { i: 'mount:/d' }\nfor-each: i", "no stored files"),
        ("evaluates: { i: 'model://m@1' }\nfor-each: i", "evaluated model"),
        ("inputs: { i: 'file:d' }\nfor-each: i\nmatrix: { axes: { a: [1] } }", "`axes` is not"),
        ("inputs: { i: 'file:d' }\nfor-each: i\nseeds: 2", "`for-each`"),
        ("inputs: { i: { from: 'model://m@1', optional: true } }", "`optional` requires"),
        ("evaluates: { i: { from: 'model://m@best', optional: true } }", "`optional` requires"),
        ("inputs: { i: { from: 'model://m@1', symlinks: true } }", "`symlinks` is only"),
        (
            "inputs: { i: { from: 'dataset://d', include: a, symlinks: true } }",
            "`symlinks` is only",
        ),
    ] {
        let errors = parse("runyard.yaml", &with_task(lines)).expect_err(lines);
        assert!(errors.iter().any(|it| it.message.contains(expected)), "{lines}: {errors:?}");
    }
}

#[test]
fn window_of_days_ends_at_the_parameter_and_requires_only_that_day() {
    let read = |window: &str, day: &str| {
        let input = format!("inputs: {{ i: {{ from: 'dataset://d', include: 'dt={window}/' }} }}");
        let text = with_task(&input) + "params: { day: unset }\n";
        let params = BTreeMap::from([("day".to_owned(), day.to_owned())]);
        let parsed = parse_with_params("runyard.yaml", &text, &params).ok()?;
        let input = &parsed.pipeline.stage("a")?.inputs[&name("i")];
        Some([&input.include, &input.chosen_patterns].map(|it| it.join(" ")).join(" | "))
    };

    let window = "${{ days(params.day, 3) }}";
    let expected = "dt=2028-02-28/ dt=2028-02-29/ dt=2028-03-01/ | dt=2028-03-01/";
    assert_eq!(read(window, "2028-03-01").as_deref(), Some(expected));
    assert_eq!(read(window, "unset").as_deref(), Some("dt=unset/ | dt=unset/"));
    assert_eq!(read(window, "yesterday"), None);
    for window in ["${{ days(params.day) }}", "${{ days(params.day, 367) }}", &window.repeat(2)] {
        assert_eq!(read(window, "2028-03-01"), None, "{window}");
    }
}

#[test]
fn metric_of_a_stage_with_shards_is_refused() {
    let file = "version: 3\nname: t\nstages:\n  check: { run: x, inputs: { d: 'dataset://d' }, for-each: d }\n  \
                next: { run: x, if: check.metrics.bad == 0 }\n";
    assert!(crate::common::only(file).contains("each shard of `check` has its own metrics"));
}

#[test]
fn deploy_stage_cannot_have_symlinks() {
    let file = "version: 3\nname: t\nstages:\n  s:\n    inputs: { d: { from: 'dataset://d', symlinks: true } }\n    \
                deploy: { name: d, model: m@1, run: serve }\n";
    assert!(crate::common::only(file).contains("cannot have `symlinks`"));
}
