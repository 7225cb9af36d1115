//! Tests the keys that a gate or an evaluation may leave out.

use crate::common::{accepted, refused, rendered, with_stages};

const FULL: &str = r#"  train: { run: x, outputs: { model: out } }
  eval:
    evaluates: { model: train.model }
    code: [runyard_eval.py]
    examples: { from: test, metric: dice }
    run: python3 "$RUNYARD_EXAMPLES" runyard_eval.py
  gate:
    gate:
      results: eval
      against: m@champion
      checks: { dice: { metric: dice, min: 0.5, margin: 2pt } }
      promote: { model: train.model, to: m@champion }
"#;

const OPTIONAL: [(&str, &str); 5] = [
    ("    run: python3 \"$RUNYARD_EXAMPLES\" runyard_eval.py\n", ""),
    ("      results: eval\n", ""),
    ("      against: m@champion\n", ""),
    ("metric: dice, ", ""),
    ("{ model: train.model, to", "{ to"),
];

const SECOND: &str = "  probe: { run: y, evaluates: { model: { from: train.model, at: m } } }
  second: { gate: { results: probe, against: m@champion, checks: { correct: { min: 0.5, margin: 1pt } } } }
";

fn shortest() -> String {
    OPTIONAL.iter().fold(FULL.to_owned(), |text, (old, new)| text.replace(old, new))
}

#[track_caller]
fn assert_same(short: &str, full: &str) {
    assert_ne!(short, full);
    assert_eq!(accepted(&with_stages(short)).pipeline, accepted(&with_stages(full)).pipeline);
}

#[test]
fn pipeline_equals_that_of_the_complete_file() {
    for (old, new) in OPTIONAL {
        assert_same(&FULL.replace(old, new), FULL);
    }
    assert_same(&shortest(), FULL);
}

#[test]
fn baseline_is_the_alias_to_which_the_model_is_promoted() {
    let against = |keys: &str| FULL.replace("against: m@champion", &format!("against: {keys}"));
    assert_same(&against("{ stored: allow }"), &against("{ model: m@champion, stored: allow }"));

    let second = SECOND.replace("against: m@champion, ", "");
    assert_same(&format!("{FULL}{second}"), &format!("{FULL}{SECOND}"));
}

#[test]
fn gate_without_a_margin_has_no_baseline() {
    let pipeline = accepted(&with_stages(&shortest().replace(", margin: 2pt", ""))).pipeline;
    assert!(pipeline.to_canonical_json().contains(r#""against":null"#));
}

#[test]
fn key_with_several_readings_or_none_is_required() {
    let short = shortest();
    for (source, help) in [
        (format!("{short}{SECOND}"), "`results` can be left out only if"),
        (short.replace("train.model }", "train.model, b: 'model://b@1' }"), "name the output"),
        (short.replace("train.model }", "'model://b@1' }"), "name the output"),
        (short.replace("      promote: { to: m@champion }\n", ""), "set the baseline model"),
        (short.replace("dice: {", "quality: {"), "name the metric"),
    ] {
        let source = with_stages(&source);
        let found = rendered(&source, &refused(&source));
        assert!(found.contains(help), "{found}");
    }
}

#[test]
fn implied_baseline_is_refused_if_the_file_deploys_a_similar_alias_instead() {
    let file = |stages: &str, to: &str, served: &str| {
        let stages = stages.replace("to: m@champion", &format!("to: {to}"));
        with_stages(&format!("{stages}  s: {{ deploy: {{ name: s, model: {served}, run: x }} }}\n"))
    };
    for to in ["m@champoin", "mm@champion"] {
        let source = file(&shortest(), to, "m@champion");
        let found = rendered(&source, &refused(&source));
        assert!(found.contains("but the file deploys `m@champion` instead"), "{found}");
        accepted(&file(FULL, to, "m@champion"));
    }
    for served in ["m@champion", "m@3", "judge@live"] {
        accepted(&file(&shortest(), "m@champion", served));
    }
}
