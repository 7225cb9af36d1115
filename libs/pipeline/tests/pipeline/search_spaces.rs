//! A sweep's `parameters:`: distributions, names, nesting and conditions.

use runyard_pipeline::{Distribution, ParamType, ParamValue, Tune};

use crate::common::{accepted, name, only};
use crate::sweeps::{sweep_file, tune};

fn file(parameters: &str) -> String {
    sweep_file(&format!("trials: 9, parameters: {{ {parameters} }}"))
}

fn space(parameters: &str) -> Tune {
    tune(&format!("trials: 9, parameters: {{ {parameters} }}"))
}

fn distribution(keys: &str) -> Distribution {
    space(&format!("x: {{ {keys} }}")).parameters.remove(0).distribution
}

fn values(values: &[&str], probabilities: &[f64]) -> Distribution {
    let values = values.iter().map(|value| (*value).to_owned()).collect();
    Distribution::Values { values, probabilities: probabilities.to_vec() }
}

#[test]
fn every_wandb_distribution_is_read() {
    let uniform = |min, max, log, step| Distribution::Uniform { min, max, log, step };
    let normal = |mu, sigma, log, step| Distribution::Normal { mu, sigma, log, step };
    let (e2, inverse_e2) = (7.38905609893, 0.135335283237);
    for (keys, expected) in [
        ("value: adam", values(&["adam"], &[])),
        ("distribution: constant, value: 1e-3", values(&["0.001"], &[])),
        ("values: [1, 0.50, '0.70', True, ~]", values(&["1", "0.5", "0.70", "true", "null"], &[])),
        ("values: [[1, a], { k: 2 }]", values(&["[1, \"a\"]", "{\"k\": 2}"], &[])),
        ("values: [a, b, c], probabilities: [0.8, 0, 0.2]", values(&["a", "c"], &[0.8, 0.2])),
        ("min: -1, max: 1_000", Distribution::Int { min: -1, max: 1_000 }),
        ("distribution: int_uniform, min: 1.0, max: 1e3", Distribution::Int { min: 1, max: 1_000 }),
        ("min: 0, max: 1.0", uniform(0.0, 1.0, false, None)),
        ("min: '1e-5', max: 1e2", uniform(1e-5, 100.0, false, None)),
        ("distribution: uniform, min: 1, max: 10", uniform(1.0, 10.0, false, None)),
        ("distribution: q_uniform, min: 0, max: 8", uniform(0.0, 8.0, false, Some(1.0))),
        ("distribution: log_uniform_values, min: 1e-5, max: 1", uniform(1e-5, 1.0, true, None)),
        ("distribution: inv_log_uniform_values, min: 2, max: 3", uniform(2.0, 3.0, true, None)),
        (
            "distribution: q_log_uniform_values, min: 8, max: 64, q: 8",
            uniform(8.0, 64.0, true, Some(8.0)),
        ),
        ("distribution: log_uniform, min: 0, max: 2", uniform(1.0, e2, true, None)),
        ("distribution: q_log_uniform, min: 0, max: 2", uniform(1.0, e2, true, Some(1.0))),
        ("distribution: inv_log_uniform, min: 0, max: 2", uniform(inverse_e2, 1.0, true, None)),
        ("distribution: normal", normal(0.0, 1.0, false, None)),
        ("distribution: q_normal, mu: 9, sigma: 4, q: 2", normal(9.0, 4.0, false, Some(2.0))),
        ("distribution: log_normal, mu: -3", normal(-3.0, 1.0, true, None)),
        ("distribution: q_log_normal", normal(0.0, 1.0, true, Some(1.0))),
        ("distribution: beta, a: 2", Distribution::Beta { a: 2.0, b: 1.0, step: None }),
        ("distribution: q_beta, q: 0.1", Distribution::Beta { a: 1.0, b: 1.0, step: Some(0.1) }),
    ] {
        assert_eq!(distribution(keys), expected, "{keys}");
    }
}

#[test]
fn invalid_distribution_gets_one_error_with_its_cause() {
    for (keys, expected) in [
        ("min: 2, max: 1", "RY0308 the range of `x` is empty"),
        ("min: 0.5, max: 0.5", "RY0308 the range of `x` is empty"),
        ("min: 1", "RY0107 a hyperparameter is missing the required key `max`"),
        ("min: 0, max: .inf", "RY0106 `max` must be a number"),
        ("min: .nan, max: 1", "RY0106 `min` must be a number"),
        ("min: 0, max: 1e999", "RY0106 `max` must be a number"),
        ("min: 0, max: 9007199254740993", "RY0308 `max` of `x` must be an integer"),
        ("distribution: int_uniform, min: 0.5, max: 2", "RY0308 `min` of `x` must be an integer"),
        ("distribution: log_uniform_values, min: 0, max: 1", "RY0308 the log scale of `x`"),
        ("distribution: log_uniform_values, min: -1, max: 1", "RY0308 the log scale of `x`"),
        ("distribution: log_uniform, min: 1, max: 1000", "RY0308 e^1 and e^1000"),
        ("distribution: loguniform, min: 1, max: 2", "RY0308 unknown distribution `loguniform`"),
        ("min: 0, max: 8, q: 2", "RY0308 the distribution `int_uniform` does not take `q`"),
        ("distribution: uniform, values: [1]", "RY0308 the distribution `uniform` does not take"),
        ("value: 1, values: [2]", "RY0308 the distribution `categorical` does not take `value`"),
        ("distribution: q_uniform, min: 0, max: 0.5", "RY0308 the range of `x` has fewer than two"),
        ("distribution: q_uniform, min: 0, max: 1, q: 0", "RY0308 `q` must be above 0"),
        ("distribution: q_uniform, min: 0, max: 1, q: 1e-300", "RY0308 `q` is too small"),
        ("distribution: normal, sigma: 0", "RY0308 `sigma` of `x`"),
        ("distribution: log_normal, mu: 1000", "RY0308 the values of `x` would overflow"),
        ("distribution: beta, b: 0", "RY0308 `b` of `x`"),
        ("values: []", "RY0308 hyperparameter `x` has no values"),
        ("values: 3", "RY0106 `values` must be a list"),
        ("values: [1e-3, 0.001]", "RY0308 hyperparameter `x` lists `0.001` twice"),
        ("values: [1, .inf]", "RY0113 a hyperparameter's value must be finite"),
        ("values: [a, b], probabilities: [1]", "RY0308 there are 2 values but 1"),
        ("values: [a, b], probabilities: [2, -1]", "RY0308 a probability is negative"),
        ("values: [a, b], probabilities: [0, 0]", "RY0308 the probabilities add up to 0"),
        ("", "RY0107 hyperparameter `x` has no values, range or `distribution`"),
    ] {
        let found = only(&file(&format!("x: {{ {keys} }}")));
        assert!(found.contains(expected), "{keys}: {found}");
    }
}

#[test]
fn ranges_that_wandb_reads_surprisingly_get_a_warning() {
    for keys in [
        "min: 0, max: 1",
        "distribution: log_uniform, min: 1e-5, max: 1e-2",
        "distribution: q_log_uniform, min: 32, max: 35",
    ] {
        let warnings = accepted(&file(&format!("x: {{ {keys} }}"))).warnings;
        assert_eq!(
            warnings.iter().map(|w| w.code.as_str()).collect::<Vec<_>>(),
            ["RY0512"],
            "{keys}"
        );
    }
}

#[test]
fn nested_and_capitalized_names_keep_their_spelling_for_args() {
    let tune = space("opt: { parameters: { LR: { value: 1 } } }, +net/_target_: { value: a }");
    let names: Vec<_> =
        tune.parameters.iter().map(|p| (p.name.as_str(), p.written_name())).collect();
    assert_eq!(names, [("opt.lr", "opt.LR"), ("net._target", "+net/_target_")]);
}

#[test]
fn invalid_and_colliding_names_are_refused() {
    let many: Vec<_> = (0..129).map(|n| format!("p{n}: {{ value: 1 }}")).collect();
    let long: Vec<_> =
        (0..9).map(|n| format!("p{n}: {{ value: {} }}", "x".repeat(1_000))).collect();
    for (parameters, expected) in [
        ("", "RY0308 `parameters` is empty"),
        ("lr: 0.1", "RY0106 hyperparameter `lr` must be a map"),
        ("'a b': { value: 1 }", "RY0109"),
        ("'a;b': { value: 1 }", "RY0109"),
        ("-a: { value: 1 }", "RY0109"),
        ("a-b: { value: 1 }, a_b: { value: 1 }", "RY0204"),
        ("K: { value: 1 }, k: { value: 1 }", "RY0204"),
        ("a.b: { value: 1 }, a: { parameters: { b: { value: 1 } } }", "RY0104"),
        ("a: { value: 1, parameters: { b: { value: 1 } } }", "RY0112"),
        (many.join(", ").as_str(), "RY0214"),
        (long.join(", ").as_str(), "RY0214"),
    ] {
        let found = only(&file(parameters));
        assert!(found.contains(expected), "{parameters}: {found}");
    }
    let with_param = file("a-b: { value: 1 }") + "params: { a_b: 1 }\n";
    assert!(only(&with_param).contains("RY0204 the hyperparameter `a-b` and the parameter `a_b`"));
}

#[test]
fn conditional_hyperparameters_follow_those_they_name() {
    let tune = space(
        "sgd: { when: { opt: [sgd] }, parameters: { m: { value: 1, when: { lr: 1e-3 } } } }, \
         opt: { values: [sgd, adam] }, lr: { values: [0.001, 0.1] }",
    );
    let names: Vec<_> = tune.parameters.iter().map(|p| p.name.as_str()).collect();
    assert_eq!(names, ["opt", "lr", "sgd.m"]);
    let when = [(name("lr"), vec!["0.001".to_owned()]), (name("opt"), vec!["sgd".to_owned()])];
    assert_eq!(tune.parameters[2].when, when.into());
}

#[test]
fn conditions_that_cannot_hold_are_refused() {
    for (parameters, expected) in [
        ("a: { value: 1, when: { a: 1 } }", "a cycle: a → a"),
        (
            "c: { value: 1, when: { a: 1 } }, a: { value: 1, when: { b: 1 } }, b: { value: 1, when: { a: 1 } }",
            "a cycle: a → b → a",
        ),
        ("a: { value: 1, when: { b: 1 } }", "no hyperparameter `b`"),
        ("a: { value: 1, when: { b: 3 } }, b: { values: [1, 2] }", "`b` cannot have the value `3`"),
        ("a: { value: 1, when: { b: [] } }, b: { values: [1, 2] }", "is empty"),
        ("a: { value: 1, when: { b: 0.5 } }, b: { min: 0.1, max: 1 }", "`b` is continuous"),
        ("a: { value: 1, when: b == 1 }", "`when` must be a map"),
        (
            "a: { values: [1, 2] }, b: { value: 1, when: { a: 1 } }, c: { value: 1, when: { a: 2, b: 1 } }",
            "no trial can have `c`",
        ),
    ] {
        let found = only(&file(parameters));
        assert!(found.contains(expected), "{parameters}: {found}");
    }
}

#[test]
fn trial_values_are_typed_only_if_their_text_survives() {
    let kinds =
        ["true", "-3", "1e-5", "007", "3.10", "nan"].map(|text| ParamValue::of_trial(text).kind());
    use ParamType::{Bool, Float, Int, String};
    assert_eq!(kinds, [Bool, Int, Float, String, String, String]);
}
