//! The conversion of W&B sweep files.

use runyard_pipeline::{
    Args, CurveScore, Distribution, RungUnit, Tune, WandbSweep, convert_wandb_sweep,
};

use crate::common::{accepted, rendered, with_stages};

const BASE: &str =
    "program: train.py\nmethod: random\nrun_cap: 9\nmetric: { name: val/acc, goal: maximize }\n";
const PARAMETERS: &str =
    "parameters:\n  LR: { min: 1e-4, max: 0.1 }\n  amp: { values: [true, no] }\n";

/// Converts a file, and parses the resulting stage.
fn converted(source: &str) -> (WandbSweep, Tune) {
    let sweep = convert_wandb_sweep("sweep.yaml", source)
        .unwrap_or_else(|found| panic!("{}", rendered(source, &found)));
    let run = serde_json::Value::from(sweep.run.join(" "));
    let stage = format!("  s:\n    run: {run}\n    tune:\n      {}\n", sweep.tune.join("\n      "));
    let tune = accepted(&with_stages(&stage)).pipeline.stages.remove(0).tune;
    (sweep, *tune.expect("a sweep"))
}

fn command(command: &str) -> (String, Option<Args>) {
    let (sweep, _) = converted(&format!("{BASE}{PARAMETERS}command: {command}\n"));
    (sweep.run.join(" ").replace("$RUNYARD_PARAM_", ""), sweep.args)
}

fn listed(tune: &Tune, name: &str) -> Vec<String> {
    match &tune.parameter(name).expect("a hyperparameter").distribution {
        Distribution::Values { values, .. } => values.clone(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn complete_file_converts_without_gaps() {
    let (sweep, _) = converted(&format!("{BASE}{PARAMETERS}project: p\n"));
    assert_eq!(
        sweep.run,
        ["python3 train.py", "--LR=\"$RUNYARD_PARAM_LR\"", "--amp=\"$RUNYARD_PARAM_AMP\""]
    );
    let expected = [
        "method: random",
        "metric: { name: val/acc, goal: max }",
        "trials: 9",
        "parameters:",
        "  LR: { min: 1e-4, max: 0.1 }",
        "  amp: { values: [\"True\", \"False\"] }",
    ];
    assert_eq!(sweep.tune, expected);
    assert!(sweep.gaps.is_empty() && sweep.notes[0].contains("`project`"), "{sweep:?}");
}

#[test]
fn macros_pass_what_wandb_passes() {
    for (written, run, args) in [
        (
            "['${env}', python, '${program}', '${args_no_hyphens}']",
            "python train.py",
            Some(Args::Hydra),
        ),
        ("[x, '${args_no_equals}']", "x", Some(Args::Flags)),
        ("[x, '${args_no_hyphens}', -m]", r#"x LR="LR" amp="AMP" -m"#, None),
        (
            "[x, '${args_no_boolean_flags}']",
            r#"x --LR="LR" $(test "AMP" = false || echo --amp)"#,
            None,
        ),
        ("[x, '${args_json}']", r#"x "{\"LR\": LR, \"amp\": AMP}""#, None),
        (
            "['${env}', A=1, x, 'a b; c', 3, '--d=${envvar:D}/e']",
            r#"env A=1 x 'a b; c' 3 --d="$D"/e"#,
            None,
        ),
        ("[x, '${{ y }}']", "x '$''{{ y }}'", None),
    ] {
        assert_eq!(command(written), (run.to_owned(), args), "{written}");
    }
    let file = command("[x, '${args_json_file}']").0;
    assert!(file.starts_with("printf") && file.ends_with("&& x trial-params.json"), "{file}");
}

#[test]
fn values_are_spelled_as_python_prints_them() {
    let (_, tune) = converted(&format!(
        "{BASE}parameters:\n  a: {{ values: [~, [1, b], 'no', off, 1_000] }}\n"
    ));
    assert_eq!(listed(&tune, "a"), ["None", "[1, 'b']", "no", "False", "1000"]);
}

#[test]
fn hyperband_becomes_asha_with_the_same_steps() {
    for (keys, expected) in [
        ("min_iter: 3", (3, None, 3)),
        ("max_iter: 27, s: 2", (3, Some(27), 3)),
        ("max_iter: 100, s: 2, eta: 3", (12, Some(100), 3)),
        ("max_iter: 8, s: 9, eta: 2", (1, Some(8), 2)),
    ] {
        let source = format!("{BASE}{PARAMETERS}early_terminate: {{ type: hyperband, {keys} }}\n");
        let rule = converted(&source).1.early_stop.expect("a rule");
        assert_eq!((rule.min_step, rule.max_step, rule.eta), expected, "{keys}");
        assert_eq!(rule.by, RungUnit::Reports);
    }
}

#[test]
fn summarized_metric_becomes_the_best_value_of_its_curve() {
    for (written, name, summary) in [
        ("val/acc.max", "val/acc", CurveScore::Best),
        ("val/acc.min", "val/acc.min", CurveScore::Last),
    ] {
        let (_, tune) = converted(&format!("{}{PARAMETERS}", BASE.replace("val/acc", written)));
        assert_eq!((tune.metric.name.as_str(), tune.metric.summary), (name, summary));
    }
}

#[test]
fn whatever_is_not_carried_over_is_a_gap() {
    for (from, to, expected) in [
        ("run_cap: 9", "", "without `run_cap`"),
        ("run_cap: 9", "run_cap: 5000", "at most 4096"),
        ("run_cap: 9", "controller: { type: local }", "`controller` was not carried over"),
        (
            "run_cap: 9",
            "early_terminate: { min_iter: 2, strict: true }",
            "`early_terminate.strict`",
        ),
        ("run_cap: 9", "early_terminate: { min_iter: 2, eta: 1.5 }", "1.5 became 2"),
        ("run_cap: 9", "command: [x]", "passes no hyperparameters"),
        ("run_cap: 9", "command: [x, '${envvar:HOME}']", "reads `$HOME`"),
        ("run_cap: 9", "command: [x, '${argz}']", "no known macro"),
        ("method: random", "", "no `method`"),
        ("goal: maximize", "target: 1", "`metric.target`"),
        (", goal: maximize", "", "no `goal`"),
        ("name: val/acc, ", "", "names no metric"),
        ("min: 1e-4", "distribution: log_uniform, min: 1e-4", "ranges from 1.0001"),
        ("{ values: [true, no] }", "{ parameters: { b: { value: 1 } } }", "such as `amp.b`"),
    ] {
        let gaps = converted(&format!("{BASE}{PARAMETERS}").replace(from, to)).0.gaps.join("\n");
        assert!(gaps.contains(expected), "{to}: {gaps}");
    }
}

#[test]
fn errors_point_into_the_wandb_file() {
    for (from, to, line, expected) in [
        ("max: 0.1", "max: 0", 6, "the range of `LR` is empty"),
        ("method: random", "method: custom", 2, "`method` must be"),
        ("method: random", "method: grid", 6, "a grid cannot enumerate"),
        ("goal: maximize", "goal: maximise", 4, "`goal` must be"),
        ("run_cap: 9", "early_terminate: { type: hyperband }", 3, "needs `min_iter`"),
        ("program: train.py", "command: ['${program}']", 1, "there is no `program`"),
        ("parameters:", "params:", 1, "no `parameters`"),
    ] {
        let source = format!("{BASE}{PARAMETERS}").replace(from, to);
        let found = convert_wandb_sweep("sweep.yaml", &source).expect_err(to);
        assert!(found[0].message.contains(expected), "{}", rendered(&source, &found));
        assert_eq!(found[0].labels[0].line, line, "{to}");
    }
}
