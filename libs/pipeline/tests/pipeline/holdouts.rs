//! Tests gates with `holdout`.

use runyard_pipeline::Selection;

use crate::common::{clean, only};

const FILE: &str = "version: 3\nname: m\nstages:
  train: { run: x, seeds: 2, outputs: { model: out } }
  eval: { run: x, evaluates: { model: train.model }, results: r.csv }
  second: { run: y, evaluates: { model: train.model }, results: r.csv }
  holdout: { gate: { holdout: true, results: second, checks: { b: { metric: correct, min: 0.5 } } } }
  gate:
    needs: holdout
    gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: m@c } }
";

#[test]
fn holdout_is_its_gate_and_each_seeds_evaluation_and_no_selection_goes_round_it() {
    let pipeline = clean(FILE);
    let parts = pipeline.stages.iter().filter(|stage| pipeline.is_part_of_holdout(stage));
    let mut parts: Vec<&str> = parts.map(|stage| stage.name.as_str()).collect();
    parts.sort_unstable();
    assert_eq!(parts, ["holdout", "second", "second-seed2"]);

    let only = Selection { only: vec!["gate".into()], ..Selection::default() };
    let from = Selection { from: vec!["eval".into()], ..Selection::default() };
    for selection in [only, from] {
        let selected = pipeline.select(&selection).expect("known stages");
        assert!(parts.iter().all(|part| selected.iter().any(|it| it.as_str() == *part)));
    }
}

#[test]
fn holdout_that_would_reveal_examples_is_refused() {
    for (old, new, message) in [
        ("results: second", "results: eval", "`gate` also reads `eval`"),
        ("holdout: true", "holdout: true, show: text", "cannot have `show`"),
        ("b: {", "b: { by: country,", "cannot have `by`"),
        ("holdout: true", "holdout: true, promote: { model: train.model, to: m@d }", "`promote`"),
    ] {
        let found = only(&FILE.replace(old, new));
        assert!(found.contains("RY0219") && found.contains(message), "{found}");
    }
}
