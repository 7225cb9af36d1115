//! Tests of which edits to a pipeline count as a change to a gate.

use runyard_pipeline::changed_gates;

use crate::common::accepted;

const BASE: &str = "version: 3
name: t
params: { full: true, lr: 0.1 }
stages:
  other: { run: o, outputs: { model: m } }
  train: { run: fit, if: params.full, outputs: { model: m } }
  eval: { run: score, evaluates: { model: train.model }, results: rows.csv }
  check: { gate: { results: eval, checks: { acc: { metric: correct, min: 0.9 } } } }
";

/// Returns the gates that change if `old` is replaced with `new`. The reverse edit must agree.
fn changed(old: &str, new: &str) -> String {
    assert!(BASE.contains(old), "{old}");
    let (base, head) = (accepted(BASE).pipeline, accepted(&BASE.replace(old, new)).pipeline);
    let gates = changed_gates(&head, &base);
    assert_eq!(gates, changed_gates(&base, &head));
    gates.iter().map(|gate| gate.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn edits_to_what_a_gate_checks_or_whether_it_runs_change_it() {
    for (old, new) in [
        ("min: 0.9", "min: 0.5"),
        ("  check:", "  # check:"),
        ("{ gate:", "{ run: x } # gate:"),
        ("{ gate:", "{ if: 'false', gate:"),
        ("if: params.full", "if: 'false'"),
        ("full: true", "full: false"),
        ("run: fit", "run: fit, needs: other"),
        ("rows.csv", "easy.csv"),
        ("rows.csv", "{ files: rows.csv, columns: { y_pred: gold } }"),
        ("rows.csv", "rows.csv, matrix: { axes: { suite: [easy] } }"),
        ("results: eval,", "results: eval, show: email,"),
        ("model: train.model }", "model: other.model }, needs: train"),
    ] {
        assert_eq!(changed(old, new), "check", "{new}");
    }
    assert_eq!(changed("  check:", "  renamed:"), "check renamed");
}

#[test]
fn edits_to_training_or_unrelated_stages_change_no_gate() {
    for (old, new) in [("fit", "fit2"), ("lr: 0.1", "lr: 0.2"), ("run: o,", "run: o, if: 'false',")]
    {
        assert_eq!(changed(old, new), "", "{new}");
    }
}

#[test]
fn edits_to_an_anchor_a_drop_limit_or_the_evaluated_suites_change_the_gate() {
    let base = BASE
        .replace(
            "min: 0.9 } }",
            "margin: 1pt } }, against: { model: m@c, anchor: { model: m@1, margin: 2pt } }",
        )
        .replace(
            "rows.csv",
            "{ error-rows: drop <= 1% }, matrix: { axes: { suite: [easy, hard] } }",
        );
    for (old, new) in [("m@1", "m@2"), ("2pt", "9pt"), ("1%", "50%"), (", hard", "")] {
        let head = accepted(&base.replace(old, new)).pipeline;
        assert_eq!(changed_gates(&head, &accepted(&base).pipeline).len(), 1, "{old}");
    }
}
