//! How other stages refer to a sweep's trials.

use std::collections::BTreeSet;

use runyard_pipeline::{Source, StageKind, changed_gates};

use crate::common::{clean, name, refused, with_stages};

const SWEEP: &str = "  sweep:
    run: x
    args: hydra
    outputs: { model: out }
    tune:
      metric: { name: loss, goal: min }
      trials: 5
      parameters: { opt.lr: { min: 0.1, max: 1 }, layers: { values: [2, 4] } }
  plain: { run: x, outputs: { model: a, best.ckpt: b } }
";

fn file(stages: &str) -> String {
    with_stages(&format!("{SWEEP}{stages}\n"))
}

/// Returns the only error, with its help.
fn error(stages: &str) -> String {
    let found = refused(&file(stages));
    let [one] = found.as_slice() else { panic!("{found:?}") };
    format!("{} {}; {}", one.code, one.message, one.help.as_deref().unwrap_or_default())
}

fn gated(evaluates: &str, promote: &str) -> String {
    format!(
        "  eval: {{ run: x, evaluates: {{ model: {evaluates} }}, test: {{ files: s.py }} }}
  gate:
    gate:
      results: eval
      against: m@champion
      checks: {{ acc: {{ metric: correct, margin: 1pt }} }}
      {promote}"
    )
}

#[test]
fn references_to_trials_imply_needs() {
    for reference in ["sweep.best.model", "sweep.top(3)", "sweep.top(5).model"] {
        let pipeline = clean(&file(&format!("  b: {{ run: x, inputs: {{ m: {reference} }} }}")));
        let stage = pipeline.stage("b").expect("a stage");
        let source = &stage.inputs["m"].source;
        assert!(matches!(source, Source::BestTrial { .. } | Source::TopTrials { .. }));
        assert_eq!((source.to_string().as_str(), stage.needs[0].as_str()), (reference, "sweep"));
        assert_eq!(pipeline.lenders(&BTreeSet::from([stage.name.clone()])).len(), 1);
    }
    for key in [
        "if: sweep.best.value < 0.5",
        "if: sweep.best.params.layers % 2 == 0",
        "env: { LR: '${{ sweep.best.params[\"opt.lr\"] }}' }",
    ] {
        let pipeline = clean(&file(&format!("  b:\n    run: x\n    {key}")));
        let stage = pipeline.stage("b").expect("a stage");
        assert_eq!(pipeline.lenders(&BTreeSet::from([stage.name.clone()])).len(), 1, "{key}");
    }
}

#[test]
fn output_of_another_stage_may_be_called_best() {
    let pipeline = clean(&file("  b: { run: x, inputs: { m: plain.best.ckpt } }"));
    let expected = Source::Output { stage: "plain".parse().unwrap(), output: name("best.ckpt") };
    assert_eq!(pipeline.stage("b").expect("a stage").inputs["m"].source, expected);
}

#[test]
fn invalid_references_name_the_remedy() {
    for (key, expected) in [
        ("inputs: { m: sweep.model }", "use `sweep.best.model` or `sweep.top(3).model`"),
        ("inputs: { m: sweep.best }", "use `sweep.best.OUTPUT`"),
        ("inputs: { m: sweep.best.modl }", "did you mean `model`?"),
        ("inputs: { m: sweep.top(2).modl }", "did you mean `model`?"),
        ("inputs: { m: sweep.best.params.layers }", "is a value, not an output"),
        ("inputs: { m: sweep.top(6) }", "more than the 5 trials"),
        ("inputs: { m: sweep.top(0) }", "with N from 1 to 100"),
        ("inputs: { m: plain.best.model }", "has no `tune`"),
        ("inputs: { m: plain.top(2) }", "has no `tune`"),
        ("if: plain.best.value < 1", "has no `tune`"),
        ("if: sweep.metrics.loss < 1", "use `sweep.best.value`"),
        ("if: sweep.values.k == ''", "use `sweep.best.value`"),
        ("if: sweep.best.score < 1", "expected `value` or `params`"),
        ("if: sweep.best.params.layer < 1", "did you mean `layers`?"),
        ("if: sweep.best.params.layers == 'x'", "RY0303"),
        ("if: params.layers > 1", "use `sweep.best.params.layers`"),
    ] {
        let found = error(&format!("  b:\n    run: x\n    {key}"));
        assert!(found.contains(expected), "{key}: {found}");
    }
    let own = file("").replace("args: hydra", "args: hydra\n    if: params.layers > 2");
    assert!(refused(&own)[0].message.contains("not available in `if`"));
}

#[test]
fn gate_promotes_only_the_best_trial_that_was_evaluated() {
    let promote = |model: &str| format!("promote: {{ model: {model}, to: m@champion }}");
    let pipeline = clean(&file(&gated("sweep.best.model", &promote("sweep.best.model"))));
    let StageKind::Gate(gate) = &pipeline.stage("gate").expect("a stage").kind else { panic!() };
    let promoted = gate.promote.as_ref().expect("a promotion");
    assert_eq!((promoted.stage.as_str(), promoted.output.as_str()), ("sweep", "model"));

    for (evaluates, promotes, expected) in [
        ("sweep.best.model", promote("sweep.model"), "use `sweep.best.model`"),
        ("sweep.best.model", promote("sweep.top(1).model"), "holds several models"),
        ("plain.model", promote("sweep.best.model"), "promotes `sweep.best.model`, but"),
        ("sweep.top(2).model", String::new(), "cannot be compared"),
    ] {
        let found = error(&gated(evaluates, &promotes));
        assert!(found.contains(expected), "{evaluates}, {promotes}: {found}");
    }
}

#[test]
fn gate_changes_with_the_metric_that_its_condition_reads() {
    let base = file(&(gated("sweep.best.model", "") + "\n    if: sweep.best.value < 1"));
    let changed =
        |from: &str, to: &str| changed_gates(&clean(&base.replace(from, to)), &clean(&base)).len();
    assert_eq!(changed("trials: 5", "trials: 50"), 0);
    assert_eq!(changed("name: loss", "name: other"), 1);
}
