//! Tests of what validation infers about a gate's checks before any results exist.

use runyard_pipeline::{Anchor, Gate, Goal, IfNone, Inconclusive, StageKind, changed_gates, parse};

use crate::common::{accepted, clean, name, rendered, with_stages};

const ANCHORED: &str = "against: { model: m@c, anchor: { model: m@3, margin: 2pt } }";

/// Returns a file whose gate has `keys` and the given checks, named `c0`, `c1` and so on.
fn file(results: &str, keys: &str, checks: &[&str]) -> String {
    let checks = checks.iter().enumerate().map(|(i, check)| format!("c{i}: {{ metric: {check} }}"));
    with_stages(&format!(
        "  train: {{ run: x, outputs: {{ model: out }} }}\n  eval: {{ run: x, cache: false, evaluates: {{ model: train.model }}, results: {results}, test: {{ files: s.py }} }}\n  gate: {{ gate: {{ results: eval, {keys}, checks: {{ {} }} }} }}\n",
        checks.collect::<Vec<_>>().join(", ")
    ))
}

fn compared(check: &str) -> String {
    file("r.csv", "against: m@c", &[check])
}

fn gate(source: &str) -> Gate {
    match accepted(source).pipeline.stages.remove(2).kind {
        StageKind::Gate(gate) => Gate::clone(&gate),
        other => panic!("{other:?}"),
    }
}

/// Asserts that the file has one diagnostic, whose rendering starts with `head` and has `part`.
#[track_caller]
fn assert_finding(source: &str, head: &str, part: &str) {
    let found = parse("runyard.yaml", source).map_or_else(|found| found, |parsed| parsed.warnings);
    let text = rendered(source, &found);
    assert!(found.len() == 1 && text.starts_with(head) && text.contains(part), "{source}\n{text}");
}

#[test]
fn goal_follows_the_metric_and_then_the_bounds() {
    for (check, goal) in [
        ("log_loss, margin: 0.01", Goal::Min),
        ("val/loss, min: 0.1", Goal::Min),
        ("rmse, margin: 3", Goal::Min),
        ("latencyMs, margin: 50", Goal::Min),
        ("size, max: 3", Goal::Min),
        ("size, max: 3, margin: 1", Goal::Min),
        ("size, min: 1, max: 3", Goal::Max),
        ("cost, max: 3, goal: max", Goal::Max),
        ("f1, max: 0.99, margin: 1pt", Goal::Max),
        ("neg_log_loss, min: -1, margin: 0.1", Goal::Max),
    ] {
        assert_eq!(gate(&compared(check)).checks[&name("c0")].goal, goal, "{check}");
    }
}

#[test]
fn ordinary_checks_have_no_findings() {
    for check in [
        "F1, min: 0.9",
        "correct, min: 1",
        "ece, margin: 100% relative",
        "'recall:cat', min: 80%, margin: 1pt",
        "'acc,none', margin: 0",
        "log_loss, margin: 1",
        "size, max: 9, margin: 2",
        "accuracy, margin: 200pt",
        "reward, min: 0.5, margin: 200pt",
        "mAP, min: 30, margin: 2",
        "bleu, goal: max, margin: 2",
        "bleu, goal: max, min: 25%, margin: 1pt",
        "f2_macro, min: 0.5",
        "mcc, min: -0.5",
        "latency_ms, stat: p95, max: 30, margin: 2, method: order-statistics",
        "latency_ms, stat: p95, margin: 2, method: percentile",
        "correct, margin: 1pt, method: newcombe",
        "correct, min: 0.9, method: wilson",
    ] {
        clean(&compared(check));
    }
    clean(&file("metrics.json", "correct: holm", &["f1, min: 1"]));
    clean(&file("r.csv", "inconclusive: allow", &["f1, min: 1"]));
}

#[test]
fn margin_in_percent_gets_advice_in_the_unit_of_its_metric() {
    assert_finding(&compared("mae, margin: 5%"), "error[", "as a number in its own unit");
    assert_finding(&compared("f1, margin: 5%"), "error[", "`5pt`");
}

#[test]
fn relative_margin_is_a_percentage_to_which_no_anchor_applies() {
    let source = file("r.csv", ANCHORED, &["latency_ms, margin: 5% relative", "f1, margin: 1pt"]);
    let check = &gate(&source).checks[&name("c0")];
    assert_eq!((check.margin, check.is_relative), (Some(0.05), true));

    let absolute = accepted(&source.replace("5% relative", "0.05")).pipeline;
    assert_eq!(changed_gates(&clean(&source), &absolute).len(), 1);
    for (old, new, part) in [
        ("5% relative", "5%", "`5% relative`"),
        ("5%", "5", "a percentage above 0"),
        ("5%", "0%", "a percentage above 0"),
        ("5%", "-5%", "a percentage above 0"),
        ("latency_ms, margin: 5%", "f1, margin: 100%", "allows any loss"),
        ("relative", "relative, method: newcombe", "cannot test a relative"),
        ("2pt", "2% relative", "only the `margin` of a gate's check"),
        ("1pt", "1% relative", "the anchor applies to no check"),
    ] {
        assert_finding(&source.replace(old, new), "error[", part);
    }
}

#[test]
fn corrected_direction_of_a_cost_is_no_change_since_a_release() {
    let check = |text| gate(&compared(text)).checks[&name("c0")].clone();
    for (earlier, now, is_unchanged) in [
        ("cost, margin: 1, goal: max", "cost, margin: 1", true),
        ("cost, margin: 1", "cost, margin: 1, goal: max", false),
        ("cost, margin: 1", "cost, margin: 100% relative", false),
        ("own, margin: 1, goal: max", "own, margin: 1, goal: min", false),
    ] {
        assert_eq!(check(now).is_unchanged_since(&check(earlier)), is_unchanged, "{now}");
    }
}

#[test]
fn slips_that_would_pass_a_worse_model_are_refused() {
    for (check, code, part) in [
        ("bleu, margin: 2", "RY0107", "`goal: min`"),
        ("size, min: 1, max: 9, margin: 2", "RY0107", "`goal: min`"),
        ("namedScores.latency, margin: 0.1", "RY0107", "which way is better"),
        ("correct, margin: 1", "RY0113", "`1pt`"),
        ("overlap, min: 0.7, margin: 2", "RY0113", "`2pt`"),
        ("val/mIoU, goal: max, margin: 2", "RY0113", "`2pt`"),
        ("ece, max: 5", "RY0113", "`max: 5%`"),
    ] {
        assert_finding(&compared(check), &format!("error[{code}]"), part);
    }
    let mixed =
        file("r.csv", &ANCHORED.replace("2pt", "2"), &["rmse, margin: 1", "f1, margin: 1pt"]);
    assert_finding(&mixed, "error[RY0113]", "if `f1` lies between 0 and 1");
}

#[test]
fn gate_that_promotes_to_its_baseline_has_an_anchor_and_admits_a_first_model() {
    let defaults = |against: &str, to: &str, check: &str| {
        let promote = format!(", promote: {{ model: train.model, to: {to} }}");
        let keys = format!("against: {against}{}", if to.is_empty() { "" } else { &promote });
        let against = gate(&file("r.csv", &keys, &[check])).against.expect("a baseline");
        (against.if_none, against.anchor.map(|it| it.margin))
    };
    let (margin, each) = ("f1, margin: 1pt", Some(Anchor::OF_EACH_CHECK));
    for (against, to, check, expected) in [
        ("m@c", "m@c", margin, (IfNone::Absolute, each)),
        ("m@c", "m@c", "rmse, margin: 5% relative", (IfNone::Absolute, each)),
        ("m@c", "m@c", "f1, min: 0.5", (IfNone::Absolute, None)),
        ("m@c", "m@other", margin, (IfNone::Absolute, None)),
        ("m@c", "", margin, (IfNone::Block, None)),
        ("{ model: m@c, anchor: none }", "m@c", margin, (IfNone::Absolute, None)),
        ("{ model: m@c, anchor: { margin: 4pt } }", "m@c", margin, (IfNone::Absolute, Some(0.04))),
        ("{ model: m@c, if-none: block }", "m@c", margin, (IfNone::Block, each)),
    ] {
        assert_eq!(defaults(against, to, check), expected, "{against} {to} {check}");
    }
}

#[test]
fn second_gate_admits_a_first_model_only_against_the_promoted_alias() {
    for (alias, expected) in [("m@c", IfNone::Absolute), ("m@typo", IfNone::Block)] {
        let source = file("r.csv", &format!("against: {alias}"), &["f1, margin: 1pt"])
            + "  last: { needs: gate, gate: { results: eval, checks: { f1: { min: 0.5 } }, promote: { model: train.model, to: m@c } } }\n";
        assert_eq!(gate(&source).against.map(|it| it.if_none), Some(expected));
    }
}

#[test]
fn default_anchor_survives_the_stored_encoding() {
    let keys = "against: m@c, promote: { model: train.model, to: m@c }";
    let gate = gate(&file("r.csv", keys, &["f1, margin: 1pt"]));
    let stored = runyard_types::encode(&gate);
    assert_eq!(runyard_types::decode::<Gate>("a gate", &stored).expect("decodes"), gate);
}

#[test]
fn inconclusive_verdict_asks_and_only_the_default_excepts_a_margin_of_0() {
    for (keys, check, expected) in [
        ("", "f1, margin: 1pt", (Inconclusive::Ask, false)),
        ("", "f1, margin: 0", (Inconclusive::Ask, true)),
        (", inconclusive: ask", "f1, margin: 0", (Inconclusive::Ask, false)),
        (", inconclusive: block", "f1, margin: 1pt", (Inconclusive::Block, false)),
    ] {
        let gate = gate(&file("r.csv", &format!("against: m@c{keys}"), &[check]));
        assert_eq!((gate.inconclusive, gate.blocks_undecided_gain), expected, "{keys} {check}");
    }
}

#[test]
fn doubtful_checks_are_accepted_with_a_warning() {
    for (check, code, part) in [
        ("brier, goal: max, margin: 0.1", "RY0507", "a lower `brier` usually is"),
        ("cost, goal: max, margin: 1", "RY0530", "a lower `cost` usually is"),
        ("BLEU, goal: max, min: 25, margin: 1pt", "RY0532", "`margin: 1`"),
        ("latency_ms, margin: 5pt", "RY0508", "means 0.05 in the unit"),
        ("accuracy, min: 90", "RY0509", "`min: 90%`"),
        ("correct, min: 90", "RY0509", "`min: 90%`"),
        ("correct, max: -1", "RY0509", "between 0 and 1"),
        ("f1, min: 100%", "RY0509", "`min: 99%`"),
        ("ece, max: 0", "RY0509", "`max: 1%`"),
        ("f1, stat: p50, min: 0.5", "RY0509", "takes no `stat`"),
        ("roc_auc, method: t, min: 0.5", "RY0509", "takes no `method`"),
        ("f1_marco, min: 0.5", "RY0511", "`f1_macro`"),
        ("'recal:cat', min: 0.5", "RY0511", "`recall:cat`"),
    ] {
        assert_finding(&compared(check), &format!("warning[{code}]"), part);
    }
    let lenient = file("r.csv", "against: m@c, inconclusive: allow", &["correct, margin: 0"]);
    assert_finding(&lenient, "warning[RY0510]", "not clearly worse");
}

#[test]
fn check_that_needs_rows_warns_on_aggregate_results() {
    for keys in ["margin: 1pt", "min: 0.5, by: country", "min: 0.5, stat: p50"] {
        let check = format!("acc, {keys}");
        let source = file("out/metrics.json", "against: m@c", &[&check]);
        assert_finding(&source, "warning[RY0509]", "needs one row per example");
        clean(&file("rows.json", "against: m@c", &[&check]));
    }
}

#[test]
fn gate_that_can_never_pass_is_rejected() {
    for (check, part) in [
        ("correct, margin: 1pt, method: wilson", "cannot test a `margin`"),
        ("correct, min: 0.9, margin: 1pt, method: newcombe", "cannot test a `min`"),
        ("cost, max: 3, method: order-statistics", "requires a quantile"),
        ("cost, max: 3, stat: p95, method: t", "requires `stat: mean`"),
        ("cost, max: 3, stat: p95, method: percentile", "a quantile's `min`"),
    ] {
        assert_finding(&compared(check), "error[RY0213]", part);
    }
    let mapped = file("{ columns: { y_true: gold } }", "correct: holm", &["f1, min: 80"]);
    assert_finding(&mapped, "error[RY0213]", "`min: 80%`");
}

#[test]
fn impossible_condition_only_warns_if_the_gate_can_still_pass() {
    let first = "against: { model: m@c, if-none: absolute }";
    for source in [
        file("r.csv", first, &["correct, min: 0.9", "correct, min: 90, on-fail: warn"]),
        file("r.csv", first, &["correct, min: 0.9, margin: 1pt, method: wilson"]),
        file("metrics.json", first, &["correct, min: 0.9, method: newcombe"]),
    ] {
        assert_finding(&source, "warning[RY0509]", "unlikely to pass");
    }
}

#[test]
fn anchor_and_shown_columns_are_read() {
    let checks = ["correct, margin: 1pt", "f1, margin: 1pt", "latency_ms, max: 30"];
    let source = file("r.csv", &format!("{ANCHORED}, show: [text, country, text]"), &checks);
    clean(&source);
    let gate = gate(&source);
    assert_eq!(gate.show, ["text", "country"]);
    let anchor = gate.against.and_then(|against| against.anchor).expect("an anchor");
    assert_eq!((anchor.model.to_string().as_str(), anchor.margin), ("m@3", 0.02));
}

#[test]
fn anchor_must_differ_from_the_baseline_and_fit_the_margins() {
    let source = file("r.csv", ANCHORED, &["correct, margin: 1pt"]);
    for (old, new, head, part) in [
        ("m@3", "m@c", "error[RY0114]", "the baseline model itself"),
        ("margin: 1pt", "min: 0.9", "error[RY0112]", "no check has one"),
        ("margin: 1pt", "min: 0.9, margn: 1pt", "error[", "`margn`"),
        (", margin: 2pt", "", "error[RY0107]", "key `margin`"),
        ("{ model: m@3, margin: 2pt }", "m@3", "error[RY0106]", "the model and its margin"),
        ("2pt", "2%", "error[RY0113]", "`2pt`"),
        ("2pt", "2", "error[RY0113]", "`2pt`"),
    ] {
        assert_finding(&source.replace(old, new), head, part);
    }
    let moved = file(
        "r.csv",
        &format!("{ANCHORED}, promote: {{ model: train.model, to: m@next }}"),
        &["correct, margin: 1pt"],
    );
    clean(&moved);
    assert_finding(&moved.replace("m@3", "m@next"), "error[RY0114]", "move with every promotion");
    let mixed = file("r.csv", ANCHORED, &["correct, margin: 1pt", "latency_ms, margin: 2"]);
    assert_finding(&mixed, "warning[RY0508]", "both `correct` and `latency_ms`");
}

#[test]
fn unused_optional_keys_are_absent_from_the_encoded_pipeline() {
    let json = clean(&compared("correct, margin: 1pt")).to_canonical_json();
    for key in ["anchor", "show", "columns", "error_rows_max", "is_relative", "assumed_goals"] {
        assert!(!json.contains(key), "{json}");
    }
}

#[test]
fn anchor_without_a_model_needs_a_promotion() {
    let against = ANCHORED.replace("model: m@3, ", "");
    let checks = ["correct, margin: 1pt"];
    clean(&file(
        "r.csv",
        &format!("{against}, promote: {{ model: train.model, to: m@c }}"),
        &checks,
    ));
    assert_finding(&file("r.csv", &against, &checks), "error[RY0114]", "add `promote`");
}

#[test]
fn margin_on_a_time_needs_an_uncached_evaluation() {
    let cached = |check: &str| compared(check).replace("cache: false, ", "");
    for metric in ["latency_ms", "latencyMs", "inference_time", "decode_ms, goal: min"] {
        let source = cached(&format!("{metric}, margin: 5% relative"));
        assert_finding(&source, "error[RY0107]", "`eval` lacks `cache: false`");
        clean(&source.replace("eval: { run: x,", "eval: { run: x, cache: true,"));
    }
    for check in
        ["latency_ms, max: 30", "mae_seconds, margin: 1", "ms_ssim, goal: max, margin: 0.1"]
    {
        clean(&cached(check));
    }
}
