//! Tests of `capture:`.

use runyard_types::{CaptureSettings, DurationMs};

use crate::common::{accepted, deploy, only, parsed_deploy, with_stages};

fn capture(keys: &str) -> String {
    deploy(&format!("capture: {{ to: traffic, {keys} }}"))
}

#[test]
fn capture_is_off_by_default_and_has_defaults() {
    assert_eq!(parsed_deploy(&deploy("replicas: 1")).capture, None);
    let defaults = CaptureSettings::new("traffic".parse().expect("a name"));
    assert_eq!(parsed_deploy(&capture("")).capture.as_deref(), Some(&defaults));

    let keys = "sample: 0.25%, every: 1s, keep: 1m, key: id, drop: [phone, email], \
                keep-for-models: true, columns: { y_score: p }";
    let expected = CaptureSettings {
        sample_ppm: 2_500,
        every: DurationMs(1_000),
        keep: DurationMs(60_000),
        key: Some("id".into()),
        drop: vec!["email".into(), "phone".into()],
        keep_for_models: true,
        files: None,
        columns: [("y_score".into(), "p".into())].into(),
        ..defaults
    };
    assert_eq!(parsed_deploy(&capture(keys)).capture.as_deref(), Some(&expected));
}

#[test]
fn contradictory_settings_are_refused() {
    for (keys, message) in [
        ("sample: 0%", "`sample` cannot be"),
        ("sample: 0.1", "`sample` cannot be"),
        ("every: 10ms", "at least 1s"),
        ("keep: 10m", "shorter than `every`"),
        ("labels: { delay: 90d }", "below `keep`"),
        ("labels: { default: 0 }", "delay"),
        ("labels: { delay: 1d, within: 1d }", "without `key`"),
        ("key: id, labels: { delay: 1d, within: 2d, default: 0 }", "at least `within`"),
        ("key: ID, drop: id", "which `key` needs"),
        ("columns: { y_pred: p }, drop: p", "which `y_pred` needs"),
        ("drop: 'user*'", "takes names of fields"),
    ] {
        let diagnostic = only(&capture(keys));
        assert!(diagnostic.contains(message), "{diagnostic}");
    }

    for protocol in ["grpc", "none"] {
        let source = deploy(&format!("protocol: {protocol}, capture: {{ to: t }}"));
        assert!(only(&source).contains("`capture` has no effect"), "{protocol}");
    }
    let dotted = capture("drop: user.email");
    assert!(only(&dotted).contains("not a path (`ignore-warnings: [RY0113]` allows that)"));
    accepted(&format!("ignore-warnings: [RY0113]\n{dotted}"));
}

#[test]
fn captured_dataset_has_one_writer() {
    let stage = |name: &str| {
        format!(
            "  {name}: {{ deploy: {{ name: {name}, model: m@1, run: x, capture: {{ to: t }} }} }}\n"
        )
    };
    let with_first = |second: &str| with_stages(&(stage("a") + second));

    assert!(only(&with_first(&stage("b"))).contains("both capture to `t`"));
    let registers = "  b: { run: x, outputs: { rows: { path: out, register: t } } }\n";
    assert!(only(&with_first(registers)).contains("to which `a` captures"));
}

#[test]
fn default_label_keeps_its_type() {
    for (yaml, json) in [("0", "0"), ("false", "false"), ("ok", r#""ok""#), ("'0'", r#""0""#)] {
        let deploy = parsed_deploy(&capture(&format!("labels: {{ delay: 1s, default: {yaml} }}")));
        let labels = deploy.capture.and_then(|it| it.labels).expect("it has labels");
        assert_eq!((labels.delay, labels.default.as_deref()), (DurationMs(1_000), Some(json)));
    }
}

#[test]
fn within_all_sets_no_limit_and_fits_any_delay() {
    let text = capture("key: id, labels: { delay: 1s, default: 0, within: all }");
    let labels = parsed_deploy(&text).capture.and_then(|it| it.labels).expect("it has labels");
    assert!(labels.within.is_some() && labels.limit().is_none());
}

#[test]
fn stage_that_sends_predictions_is_never_cached() {
    let text = "version: 3\nname: p\nstages:\n  a: { run: x, outputs: { o: { path: o, predictions: d } } }";
    let parsed = runyard_pipeline::parse("runyard.yaml", text).expect("valid");
    assert!(!parsed.pipeline.stages[0].cache);
}

#[test]
fn only_predictions_can_replace() {
    let text = "version: 3\nname: p\nstages:\n  a: { run: x, outputs: { o: { path: o, predictions: d, replace: true } } }";
    let parsed = runyard_pipeline::parse("runyard.yaml", text).expect("valid");
    assert!(parsed.pipeline.stages[0].outputs.values().all(|output| output.replaces));
    assert!(runyard_pipeline::parse("runyard.yaml", &text.replace("predictions: d,", "")).is_err());

    let pruning = text.replace("true", "true, prune: true");
    let parsed = runyard_pipeline::parse("runyard.yaml", &pruning).expect("valid");
    assert!(parsed.pipeline.stages[0].outputs.values().all(|output| output.prunes));
    assert!(runyard_pipeline::parse("runyard.yaml", &text.replace("replace", "prune")).is_err());

    let gang = pruning.replace("run: x", "run: x, nodes: 2");
    assert!(runyard_pipeline::parse("runyard.yaml", &gang).is_err());
    let from_first = gang.replace("path: o", "path: o, from: first");
    runyard_pipeline::parse("runyard.yaml", &from_first).expect("valid");
}
