//! Tests the warning about pull requests that train with other parameters than releases.

use crate::common::{accepted, clean};

const FILE: &str = "version: 3
name: churn
triggers: { push: {}, pull_request: {} }
params:
  epochs: { type: int, default: 20 }
  plots: { type: int, default: 9 }
stages:
  train: { run: fit $RUNYARD_PARAM_EPOCHS, outputs: { model: { path: out, type: model } } }
  eval: { evaluates: { model: train.model }, run: score $RUNYARD_PARAM_PLOTS, results: rows.csv, test: { files: s.py } }
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.5, margin: 2pt } }
";

fn with_params(trigger: &str, params: &str) -> String {
    FILE.replace(&format!("{trigger}: {{}}"), &format!("{trigger}: {{ params: {{ {params} }} }}"))
}

#[test]
fn other_training_parameters_for_pull_requests_are_a_warning() {
    for (file, values) in [
        (with_params("pull_request", "epochs: 2"), "`epochs: 2` and releases with `20`"),
        (with_params("push", "epochs: 50"), "`epochs: 20` and releases with `50`"),
    ] {
        let warnings = accepted(&file).warnings;
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert_eq!(warnings[0].code.as_str(), "RY0513");
        assert!(warnings[0].message.contains(values), "{warnings:?}");
    }
}

#[test]
fn parameters_that_keep_the_comparison_fair_are_accepted() {
    clean(&with_params("pull_request", "epochs: 20"));
    clean(&with_params("pull_request", "plots: 0"));

    let short = with_params("pull_request", "epochs: 2");
    clean(
        &short.replace("  gate:\n    gate:", "  gate:\n    if: trigger.kind == 'push'\n    gate:"),
    );
}
