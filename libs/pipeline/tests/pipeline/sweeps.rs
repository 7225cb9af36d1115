//! The settings of `tune:`, and how a trial's values reach its command.

use std::collections::BTreeMap;

use runyard_pipeline::{
    EarlyStop, EarlyStopKind, Goal, Pipeline, RungUnit, SearchPoint, StartWith, Tune, TuneMethod,
    command_line,
};
use runyard_types::DurationMs;

use crate::common::{accepted, clean, codes, name, only, with_stages};

const SPACE: &str = "parameters: { lr: { min: 0.001, max: 1 }, opt: { values: [sgd, adam] }, \
                     m: { min: 1, max: 9, when: { opt: sgd } }, n: { value: 5 } }";

/// Returns a file whose stage `s` is a sweep with these keys besides `metric`.
pub(crate) fn sweep_file(keys: &str) -> String {
    with_stages(&format!(
        "  s:\n    run: x\n    args: flags\n    tune: {{ metric: {{ name: loss, goal: min }}, {keys} }}\n"
    ))
}

pub(crate) fn tune(keys: &str) -> Tune {
    *clean(&sweep_file(keys)).stages.remove(0).tune.expect("a sweep")
}

fn point(values: &[(&str, &str)]) -> SearchPoint {
    values.iter().map(|(key, value)| (name(key), (*value).to_owned())).collect()
}

#[test]
fn settings_are_read_and_survive_json() {
    let keys = format!(
        "method: random, trials: 60, parallel: 8, seed: 7, confirm: 3, budget: {{ gpu-hours: 1.5 }}, \
         early-stop: {{ type: median, min-step: 2, max-step: 27, eta: 4, by: reports }}, {SPACE}"
    );
    let pipeline = clean(&(sweep_file(&keys) + "    resources: { gpu: 1 }\n"));
    let tune = pipeline.stages[0].tune.as_ref().expect("a sweep");
    assert_eq!((tune.method, tune.metric.goal), (TuneMethod::Random, Goal::Min));
    assert_eq!((tune.trials, tune.parallel, tune.seed, tune.confirm), (60, 8, 7, 3));
    assert_eq!(tune.gpu_time_budget, Some(DurationMs(5_400_000)));
    let rule = EarlyStop {
        kind: EarlyStopKind::Median,
        min_step: 2,
        max_step: Some(27),
        eta: 4,
        by: RungUnit::Reports,
    };
    assert_eq!(tune.early_stop, Some(rule));
    assert_eq!(serde_json::from_str::<Pipeline>(&pipeline.to_canonical_json()).unwrap(), pipeline);
    assert!(!clean(&with_stages("  a: { run: x }\n")).to_canonical_json().contains("tune"));
}

#[test]
fn omitted_settings_have_defaults() {
    let tune = tune(&format!("trials: 9, early-stop: asha, {SPACE}"));
    assert_eq!((tune.method, tune.parallel, tune.seed, tune.confirm), (TuneMethod::Tpe, 4, 0, 0));
    let rule = EarlyStop {
        kind: EarlyStopKind::Asha,
        min_step: 1,
        max_step: None,
        eta: 3,
        by: RungUnit::Steps,
    };
    assert_eq!(tune.early_stop, Some(rule));
}

#[test]
fn grid_has_one_trial_for_each_combination() {
    let grid = "method: grid, parameters: { opt: { values: [sgd, adam] }, \
                m: { distribution: q_uniform, min: 0.1, max: 0.3, q: 0.1, when: { opt: sgd } } }";
    let points = tune(grid).grid().expect("a grid");
    assert_eq!(points[2..], [point(&[("opt", "sgd"), ("m", "0.3")]), point(&[("opt", "adam")])]);
    let trials =
        ["", ", trials: 2", ", trials: 9"].map(|more| tune(&format!("{grid}{more}")).trials);
    assert_eq!(trials, [4, 2, 4]);
    assert_eq!(tune("method: grid, parameters: { a: { min: 1, max: 4096 } }").trials, 4_096);
}

#[test]
fn invalid_settings_get_one_error_with_their_cause() {
    for (keys, expected) in [
        ("SPACE", "RY0107 `tune` is missing the required key `trials`"),
        ("trials: 4097, SPACE", "RY0113 `trials` must be between 1 and 4096"),
        ("trials: 4096, confirm: 1, SPACE", "RY0214 4096 trials and 1 confirmation"),
        ("trials: 9, parallel: 0, SPACE", "RY0113 `parallel`"),
        ("trials: 9, method: cmaes, SPACE", "RY0113 `method`"),
        ("trials: 9, early-stop: { min-step: 5, max-step: 5 }, SPACE", "RY0113 no trial would"),
        ("trials: 9, early-stop: { eta: 1 }, SPACE", "RY0113 `eta`"),
        ("trials: 9, budget: { gpu-hours: 0 }, SPACE", "RY0113 `gpu-hours`"),
        ("trials: 9, budget: { gpu-hours: 1 }, SPACE", "RY0112 the budget would never run out"),
        ("method: grid, SPACE", "RY0308 hyperparameter `lr` has a distribution that a grid"),
        ("method: grid, parameters: { a: { values: [1], probabilities: [1] } }", "RY0308"),
        ("method: grid, parameters: { a: { min: 0, max: 4096 } }", "RY0214 the grid"),
        ("method: grid, parameters: { a: { min: 1, max: 64 }, b: { min: 0, max: 64 } }", "RY0214"),
    ] {
        let found = only(&sweep_file(&keys.replace("SPACE", SPACE)));
        assert!(found.contains(expected), "{keys}: {found}");
    }
    let no_goal = sweep_file(&format!("trials: 9, {SPACE}")).replace(", goal: min", "");
    assert!(only(&no_goal).contains("missing the required key `goal`"));
}

#[test]
fn sweep_cannot_be_another_kind_of_stage() {
    let sweep = sweep_file(&format!("trials: 9, {SPACE}"));
    for key in ["matrix: { axes: { a: [1] } }", "exclusive: true", "results: rows.csv"] {
        assert!(
            only(&format!("{sweep}    {key}\n")).contains("RY0112 a stage cannot have both `tune`")
        );
    }
    clean(&format!("{sweep}    exclusive: false\n"));
    for block in ["deploy: { name: d, model: m@1, run: x }", "gate: {}"] {
        let source = sweep.replace("run: x\n    args: flags", block);
        assert!(codes(&source).contains(&"RY0112".to_owned()), "{source}");
    }
}

#[test]
fn trials_count_towards_the_size_of_the_run() {
    let stage = "{ run: x, args: flags, tune: { metric: { name: l, goal: min }, trials: 4000, \
                 parameters: { a: { value: 1 } } } }";
    assert_eq!(
        codes(&with_stages(&format!("  a: {stage}\n  b: {stage}\n  c: {stage}\n"))),
        ["RY0207"]
    );
}

#[test]
fn start_with_takes_points_of_the_space_and_earlier_sweeps() {
    let tune = tune(&format!("trials: 9, start-with: [{{ lr: 1, opt: adam }}, t-3/s], {SPACE}"));
    let first = point(&[("lr", "1.0"), ("opt", "adam"), ("n", "5")]);
    let earlier = StartWith::Sweep { run: "t-3".parse().unwrap(), stage: "s".parse().ok() };
    assert_eq!(tune.start_with, [StartWith::Point(first.clone()), earlier]);
    assert_eq!(tune.adopt(&point(&[("lr", "1"), ("opt", "adam"), ("gone", "1")])), Some(first));
    assert_eq!(tune.adopt(&point(&[("lr", "2"), ("opt", "adam")])), None);

    for (entries, expected) in [
        ("{ lr: 2, opt: adam }", "`lr` cannot have the value `2`"),
        ("{ lr: 1, opt: sgd, m: 1.5 }", "`m` cannot have the value `1.5`"),
        ("{ lr: 1, opt: sgd }", "no value for `m`"),
        ("{ lr: 1, opt: adam, m: 1 }", "sets `m`, whose `when` does not hold"),
        ("{ rate: 1 }", "no hyperparameter `rate`"),
        ("[{ lr: 1, opt: adam }, { lr: 1.0, opt: adam }]", "twice"),
        ("[{ lr: 1, opt: adam }, { lr: 0.5, opt: adam }]", "2 points, but `trials` is 1"),
        ("yesterday", "does not name a sweep"),
    ] {
        let found = only(&sweep_file(&format!("trials: 1, start-with: {entries}, {SPACE}")));
        assert!(found.contains(expected), "{entries}: {found}");
    }
}

#[test]
fn args_passes_hyperparameters_as_written() {
    let source = sweep_file(
        "trials: 9, parameters: { model.LR: { value: 1 }, use-amp: { values: [true, false] }, \
         word: { values: ['true', 'false'] } }",
    );
    let hydra = source.replace("flags", "hydra");
    let source = source.replace("flags", "{ style: flags, if-false: { use-amp: '' } }");
    let command = |source: &str, amp: &str| {
        let pipeline = clean(source);
        let values: BTreeMap<_, _> =
            point(&[("model.lr", "1"), ("use-amp", amp), ("word", "true")]);
        command_line(&pipeline, &pipeline.stages[0], &values).replace("$RUNYARD_PARAM_", "")
    };
    assert_eq!(command(&source, "true"), r#"x --model.LR "MODEL_LR" --use-amp --word "WORD""#);
    assert_eq!(command(&source, "false"), r#"x --model.LR "MODEL_LR" --word "WORD""#);
    assert_eq!(command(&hydra, "true"), r#"x model.LR="MODEL_LR" use-amp="USE_AMP" word="WORD""#);
    assert_eq!(codes(&source.replace("run: x", "run: x | tee log")), ["RY0121"]);
}

#[test]
fn warnings_about_variables_know_the_hyperparameters() {
    let warnings = |run: &str, more: &str| {
        let source = sweep_file("trials: 9, parameters: { lr: { value: 1 } }");
        let source = source.replace("run: x\n    args: flags", &format!("run: {run}")) + more;
        let warnings = accepted(&source).warnings.into_iter();
        warnings
            .map(|w| format!("{} {}\n", w.message, w.help.unwrap_or_default()))
            .collect::<String>()
    };
    let uses = "x $RUNYARD_PARAM_LR";
    assert_eq!(warnings(uses, ""), "");
    assert_eq!(warnings("x", "    env: { LR: '${{ params.lr }}' }\n"), "");
    assert!(warnings("x", "").contains("hyperparameter `lr` is not referenced"));
    assert!(warnings(uses, "params: { lr: 2 }\n").contains("`lr` has no effect"));
    assert_eq!(warnings(uses, &format!("  b: {{ run: {uses} }}\nparams: {{ lr: 2 }}\n")), "");
    assert!(
        warnings(uses, "  b: { run: 'x ${RUNYARD_PARAM_LR:-1}' }\n").contains("s.best.params.lr")
    );
}
