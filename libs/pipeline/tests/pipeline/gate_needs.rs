//! Tests the needs that gates imply, and the tiers that a chain of deploy stages requires.

use runyard_pipeline::{Pipeline, Selection, retain_stages, select_with_gates};

use crate::common::{accepted, only, with_stages};

const CHECKS: &str = "checks: { correct: { min: 0.5 } }";

/// Returns a file with a gate that promotes `train.model`, and these further stages.
fn file(stages: &str) -> String {
    let text = format!(
        "  train: {{ run: x, outputs: {{ model: out, other: other }} }}
  eval: {{ run: x, evaluates: {{ model: train.model }} }}
  gate: {{ gate: {{ results: eval, CHECKS, promote: {{ to: m@champion }} }} }}
  {stages}\n"
    );
    with_stages(&text.replace("CHECKS", CHECKS))
}

const SERVE: &str = "serve: { deploy: { name: m, model: m@champion, run: x } }";

/// Returns a file with a second gate, whose evaluation and `gate:` have these further keys.
fn with_safety(evaluation: &str, gate: &str) -> String {
    file(&format!(
        "{SERVE}\n  probe: {{ run: y, {evaluation} }}\n  safety: {{ gate: {{ results: probe, CHECKS, {gate} }} }}"
    ))
}

const EVALUATES: &str = "evaluates: { model: train.model }";

fn needs(pipeline: &Pipeline, stage: &str) -> String {
    let needs = pipeline.stage(stage).expect("a stage").needs.iter();
    needs.map(|need| need.as_str()).collect::<Vec<_>>().join(" ")
}

#[test]
fn file_without_needs_equals_one_with_them() {
    let short = with_safety(EVALUATES, "");
    let long = short
        .replace("serve: { ", "serve: { needs: gate, ")
        .replace("  gate: { gate", "  gate: { needs: safety, gate");
    assert_eq!(accepted(&short).pipeline, accepted(&long).pipeline);
    assert_eq!(needs(&accepted(&short).pipeline, "serve"), "gate");
}

#[test]
fn promotion_needs_the_gates_that_can_reject_its_model() {
    for (evaluation, gate, is_needed) in [
        (EVALUATES, "holdout: true", true),
        ("evaluates: { model: train.model }, matrix: { axes: { a: [1, 2] } }", "", true),
        ("inputs: { model: train.model }, results: r.csv", "", true),
        (EVALUATES, "on-fail: warn", false),
        ("evaluates: { model: train.other }", "", false),
        ("evaluates: { model: 'model://m@champion' }", "", false),
        ("needs: train, results: r.csv", "", false),
        ("needs: serve, evaluates: { model: train.model }", "", false),
    ] {
        let pipeline = accepted(&with_safety(evaluation, gate)).pipeline;
        assert_eq!(needs(&pipeline, "gate").contains("safety"), is_needed, "{evaluation} {gate}");
    }
}

#[test]
fn evaluation_without_evaluates_judges_the_model_behind_its_inputs() {
    let source = with_safety("inputs: { rows: predict.rows }, results: r.csv", "")
        + "  predict: { run: z, inputs: { model: train.model }, outputs: { rows: rows } }\n";
    assert_eq!(needs(&accepted(&source).pipeline, "gate"), "eval safety train");
}

#[test]
fn gate_after_staging_stops_only_production() {
    let source = file(
        "staging: { deploy: { name: s, tier: staging, model: m@champion, run: x } }
  load: { needs: staging, run: y, results: r.csv }
  fast: { gate: { results: load, CHECKS } }
  production: { deploy: { name: p, model: m@champion, run: x } }",
    );
    let pipeline = accepted(&source).pipeline;
    assert_eq!(needs(&pipeline, "gate"), "eval train");
    assert_eq!(needs(&pipeline, "staging"), "gate");
    assert_eq!(needs(&pipeline, "production"), "fast gate");
}

#[test]
fn deploy_stages_with_a_gate_each_go_by_tier_and_then_by_file_order() {
    let tested = |name: &str, tier: &str| {
        format!(
            "{name}: {{ deploy: {{ name: {name}, tier: {tier}, model: m@champion, run: x }} }}
  load-{name}: {{ needs: {name}, run: y, results: r.csv }}
  fast-{name}: {{ gate: {{ results: load-{name}, CHECKS }} }}\n  "
        )
    };
    for (a, b, expected) in [
        ("staging", "production", ["gate", "fast-a gate"]),
        ("production", "production", ["gate", "fast-a gate"]),
        ("production", "staging", ["fast-b gate", "gate"]),
    ] {
        let stages = [tested("a", a), tested("b", b)].concat();
        let pipeline = accepted(&file(stages.trim_end())).pipeline;
        assert_eq!([needs(&pipeline, "a"), needs(&pipeline, "b")], expected, "{a} {b}");
    }
}

#[test]
fn deploy_stage_needs_the_gates_of_its_inputs_and_of_registered_models() {
    let adapter = "serve: { inputs: { a: 'model://m@champion' }, deploy: { name: m, model: base@1, run: x } }";
    assert_eq!(needs(&accepted(&file(adapter)).pipeline, "serve"), "gate");

    let registered = with_stages(&format!(
        "  train: {{ run: x, outputs: {{ model: {{ path: out, type: model, register: m }} }} }}
  eval: {{ run: x, {EVALUATES} }}
  gate: {{ gate: {{ {CHECKS} }} }}
  serve: {{ needs: train, deploy: {{ name: m, model: m@latest, run: x }} }}
  old: {{ deploy: {{ name: o, model: m@1, run: x }} }}\n"
    ));
    let pipeline = accepted(&registered).pipeline;
    assert_eq!([needs(&pipeline, "serve"), needs(&pipeline, "old")], ["gate train", ""]);
}

#[test]
fn stage_that_ignores_failures_hides_no_gate() {
    let source = file(
        "tidy: { needs: gate, if: always(), run: x }
  serve: { needs: tidy, deploy: { name: m, model: m@champion, run: x } }",
    );
    let pipeline = accepted(&source).pipeline;
    assert_eq!(needs(&pipeline, "serve"), "gate tidy");
    assert_eq!(pipeline.implied_needs.len(), 1);
}

#[test]
fn gates_that_promote_one_model_need_an_order_or_conditions() {
    let source = with_safety(EVALUATES, "promote: { to: m@safe }");
    assert!(only(&source).ends_with("`safety` and `gate` promote the same model, in no order"));

    let ordered = accepted(&source.replace("safety: { ", "safety: { needs: gate, ")).pipeline;
    assert_eq!(needs(&ordered, "serve"), "gate safety");
    let alternatives = source.replace("{ gate: {", "{ if: \"git.branch == 'a'\", gate: {");
    assert_eq!(needs(&accepted(&alternatives).pipeline, "safety"), "probe train");
}

#[test]
fn gate_that_only_advises_is_no_holdout_and_promotes_nothing() {
    for key in ["holdout: true", "promote: { to: m@safe }"] {
        let found = only(&with_safety(EVALUATES, &format!("on-fail: warn, {key}")));
        assert!(found.contains("a gate whose checks only warn cannot have"), "{found}");
    }
}

#[test]
fn only_the_flag_only_leaves_out_a_second_gate() {
    let pipeline = accepted(&with_safety(EVALUATES, "")).pipeline;
    let has_safety = |selection: Selection| {
        let selected = select_with_gates(&pipeline, &selection).expect("known stages");
        ["safety", "probe"].iter().all(|name| selected.iter().any(|it| it.as_str() == *name))
    };
    let (name, none) = (|name: &str| vec![name.to_owned()], Selection::default);
    assert!(has_safety(Selection { stages: name("gate"), ..none() }));
    assert!(has_safety(Selection { from: name("eval"), ..none() }));
    assert!(!has_safety(Selection { from: name("serve"), ..none() }));
    assert!(!has_safety(Selection { only: name("gate"), ..none() }));
}

#[test]
fn from_brings_every_gate_of_the_model_and_no_other() {
    let second = with_safety(EVALUATES, "");
    let after = |source: &str, need: &str| {
        source.replace("  gate: { gate", &format!("  gate: {{ needs: {need}, gate"))
    };
    let other = "evaluates: { model: train.other }";
    let unpromoted = second
        .replace(", promote: { to: m@champion }", "")
        .replace("model: out,", "model: { path: out, register: m },");
    let before_training = with_safety("results: r.csv", "")
        .replace("  train: { run", "  train: { needs: safety, run");

    for (source, is_selected) in [
        (after(&second, "report") + "  report: { needs: safety, run: z }\n", true),
        (after(&with_safety(EVALUATES, "promote: { to: m@safe }"), "safety"), true),
        (unpromoted, true),
        (after(&with_safety(other, "promote: { to: n@safe }"), "safety"), false),
        (before_training, false),
    ] {
        let selection = Selection { from: vec!["eval".to_owned()], ..Selection::default() };
        let selected = select_with_gates(&accepted(&source).pipeline, &selection).expect("known");
        let found = ["safety", "probe"].map(|name| selected.iter().any(|it| it.as_str() == name));
        assert_eq!(found, [is_selected; 2], "{source}");
    }
}

const REGIONS: &str = "eu: { deploy: { name: eu, tier: production, model: m@champion, run: x } }
  us: { needs: eu, deploy: { name: us, model: m@champion, run: x } }";

#[test]
fn stage_keeps_its_gate_if_a_run_leaves_out_the_stages_between_them() {
    let mut pipeline = accepted(&file(REGIONS)).pipeline;
    let retained = ["train", "eval", "gate", "us"].map(|name| name.parse().expect("a name"));
    retain_stages(&mut pipeline, &retained.into());
    assert_eq!(needs(&pipeline, "us"), "gate");
}

#[test]
fn deploy_stage_before_another_one_of_its_model_needs_a_tier() {
    let source = file(REGIONS).replace("tier: production, ", "");
    let found = only(&source);
    assert!(found.ends_with("`eu` is missing `tier`, because `us` deploys m@champion after it"));

    accepted(&source.replace("needs: eu, ", ""));
    accepted(&source.replace("name: us, model: m@", "name: us, model: n@"));
}
