//! Tests gate verdicts, reasons and records on parsed results files.

use runyard_evaluation::gate::{
    Against, CheckSpec, Correction, DecisionRecord, GateInput, GateSpec, Goal, IfNone, MethodName,
    OnFail, RECORD_FORMAT, RecordError, Side, SpecError, Stat, Verdict, decide,
};
use runyard_evaluation::results::{ErrorRows, Missing, ResultsOptions, parse};

/// Builds a model's results from CSV text.
pub(crate) fn side(label: &str, csv: &str) -> Side {
    side_with(label, csv, &ResultsOptions::default())
}

pub(crate) fn side_with(label: &str, csv: &str, options: &ResultsOptions) -> Side {
    let name = if csv.starts_with('{') { "metrics.json" } else { "rows.csv" };
    Side {
        label: label.to_owned(),
        model: format!("digest of {label}"),
        evaluation_key: "eval".to_owned(),
        results: Ok(parse(&[(name, csv.as_bytes())], options).expect("understood")),
    }
}

/// Returns a different model with identical results.
pub(crate) fn twin(side: &Side) -> Side {
    Side { model: format!("another than {}", side.model), ..side.clone() }
}

/// Returns CSV predictions for `n` examples; `wrong` selects the incorrect ones.
pub(crate) fn rows(n: usize, wrong: impl Fn(usize) -> bool) -> String {
    let rows: String = (0..n)
        .map(|i| format!("e{i:04},{},{}\n", i % 10, if wrong(i) { 99 } else { i % 10 }))
        .collect();
    format!("id,y_true,y_pred\n{rows}")
}

pub(crate) fn numbers(n: usize, value: impl Fn(usize) -> f64) -> String {
    let rows: String = (0..n).map(|i| format!("e{i:04},{}\n", value(i))).collect();
    format!("id,ms\n{rows}")
}

pub(crate) fn accuracy() -> CheckSpec {
    CheckSpec { name: "accuracy".into(), metric: "correct".into(), ..CheckSpec::default() }
}

pub(crate) fn latency() -> CheckSpec {
    CheckSpec {
        name: "latency".into(),
        metric: "ms".into(),
        goal: Goal::Min,
        ..CheckSpec::default()
    }
}

pub(crate) fn gate(checks: impl IntoIterator<Item = CheckSpec>) -> GateSpec {
    GateSpec {
        checks: checks.into_iter().collect(),
        if_none: IfNone::Absolute,
        resamples: 1999,
        ..GateSpec::default()
    }
}

pub(crate) fn judge(spec: &GateSpec, candidate: &Side, champion: &Against) -> DecisionRecord {
    let anchor = Against::Nothing;
    let input = GateInput { spec, candidate, champion, anchor: &anchor, seed: 7, set_uses: 0 };
    decide(&input).expect("a valid rule")
}

pub(crate) fn reason(record: &DecisionRecord) -> &str {
    &record.reasons[0]
}

/// This function and the next two mimic the demo's models, on 899 examples.
fn first() -> Side {
    side("digits@1", &rows(899, |i| i % 20 == 0))
}
fn better() -> Side {
    side("digits@2", &rows(899, |i| i % 60 == 0))
}
fn worse() -> Side {
    side("digits@3", &rows(899, |i| i % 7 == 0))
}
fn demo() -> GateSpec {
    gate([CheckSpec { min: Some(0.80), margin: Some(0.02), ..accuracy() }])
}

#[test]
fn first_model_is_gated_by_absolute_bound_only() {
    let record = judge(&demo(), &first(), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::Pass);
    let condition = &record.checks[0].conditions[0];
    assert_eq!(record.checks[0].conditions.len(), 1, "nothing to be compared with");
    assert_eq!(condition.method.as_deref(), Some("wilson/1"));
    assert!((condition.candidate.expect("there") - 854.0 / 899.0).abs() < 1e-12);
    assert!(condition.p_pass.expect("there") < 1e-6);
    assert!((condition.level - 0.9).abs() < 1e-12);
}

#[test]
fn better_model_passes_gate_and_worse_model_fails_with_explanation() {
    let record = judge(&demo(), &better(), &Against::Model(first()));
    assert_eq!(record.verdict, Verdict::Pass, "{:?}", record.reasons);

    let record = judge(&demo(), &worse(), &Against::Model(better()));
    assert_eq!(record.verdict, Verdict::Fail);
    let text = record.render_text();
    for part in [
        "gate: fail  digits@3 against digits@2",
        "lower than the champion by more than the margin of 2.00 pt",
        "90 % interval",
        "899 examples",
        ", p < 0.0001",
        "smallest detectable difference",
    ] {
        assert!(text.contains(part), "no `{part}` in\n{text}");
    }
    assert!(!text.contains("/1"), "{text}");
    assert_eq!(
        record.method_lines(),
        ["methods of accuracy: mcnemar-mid-p/1, paired-score/1, wilson/1"]
    );
    let markdown = record.render_markdown();
    assert!(markdown.contains("| accuracy | 98.33 % | 85.65 % ("), "{markdown}");
    assert!(markdown.contains("899 examples can detect a difference of"), "{markdown}");
}

#[test]
fn champion_passes_against_itself_with_few_examples() {
    let champion = side("digits@1", &rows(50, |i| i < 2));
    let same = Side { label: "digits-7".into(), ..champion.clone() };
    for margin in [0.02, 0.0] {
        let spec = gate([CheckSpec { min: Some(0.50), margin: Some(margin), ..accuracy() }]);
        let record = judge(&spec, &same, &Against::Model(champion.clone()));
        assert_eq!(record.verdict, Verdict::Pass, "{:?}", record.reasons);
        assert!(record.checks[0].conditions[1].reason.contains("byte-identical to the champion"));
        // Absolute bounds still apply, because they may have been raised since the champion was
        // promoted.
        let raised = gate([CheckSpec { min: Some(0.99), margin: Some(margin), ..accuracy() }]);
        let record = judge(&raised, &same, &Against::Model(champion.clone()));
        assert_ne!(record.verdict, Verdict::Pass, "{:?}", record.reasons);
    }
}

#[test]
fn gate_is_inconclusive_when_neither_worse_nor_provably_within_margin() {
    // With 50 examples, a candidate that is 4 points worse is neither significantly worse nor
    // provably within the margin.
    let champion = Against::Model(side("a", &rows(50, |i| i < 2)));
    let candidate = side("b", &rows(50, |i| i < 4));
    let record =
        judge(&gate([CheckSpec { margin: Some(0.02), ..accuracy() }]), &candidate, &champion);
    assert_eq!(record.verdict, Verdict::Inconclusive);
    let condition = &record.checks[0].conditions[0];
    assert!(condition.test.as_ref().expect("a test").p > 0.05);
    assert!(condition.examples_needed.expect("an advice") > 50);
    assert!(reason(&record).contains("more examples are needed"), "{}", reason(&record));
}

#[test]
fn zero_margin_requires_a_better_candidate() {
    let spec = gate([CheckSpec { margin: Some(0.0), ..accuracy() }]);
    let against = Against::Model(first());
    assert_eq!(judge(&spec, &better(), &against).verdict, Verdict::Pass);
    assert_eq!(judge(&spec, &worse(), &against).verdict, Verdict::Fail);
    assert_eq!(judge(&spec, &twin(&first()), &against).verdict, Verdict::Inconclusive);
}

#[test]
fn mismatched_example_ids_give_cannot_test_verdict() {
    let part = |from: usize, to: usize| {
        let rows: String = (from..to).map(|i| format!("e{i:04},1,1\n")).collect();
        side("m", &format!("id,y_true,y_pred\n{rows}"))
    };
    let spec = gate([CheckSpec { margin: Some(0.02), ..accuracy() }]);
    let old = Side { label: "old".into(), ..twin(&part(7, 100)) };
    let record = judge(&spec, &part(0, 93), &Against::Model(old));
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert_eq!(
        reason(&record),
        "accuracy: the examples do not match: 7 only in m: e0000, e0001, e0002, e0003, e0004, …; \
         7 only in old: e0093, e0094, e0095, e0096, e0097, …"
    );
}

#[test]
fn different_targets_or_evaluation_key_give_cannot_test_verdict() {
    let spec = gate([CheckSpec { margin: Some(0.02), ..accuracy() }]);
    let ours = side("m", "id,y_true,y_pred\na,1,1\nb,2,2\nc,3,1\n");
    let theirs = side("old", "id,y_true,y_pred\na,1,1\nb,5,2\nc,3,1\n");
    let record = judge(&spec, &ours, &Against::Model(theirs));
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert_eq!(reason(&record), "accuracy: the targets of 1 examples differ between m and old: b");

    let stale = Side { evaluation_key: "older".into(), ..first() };
    let record = judge(&spec, &better(), &Against::Model(stale.clone()));
    assert!(reason(&record).contains("scored by different evaluations"), "{}", reason(&record));
    let stored = GateSpec { stored: true, ..spec };
    let record = judge(&stored, &better(), &Against::Model(stale));
    assert_eq!(record.verdict, Verdict::Pass);
    let told = "compared with stored results from an earlier evaluation";
    assert!(record.reasons.iter().any(|reason| reason.starts_with(told)), "{:?}", record.reasons);
    assert!(record.render_text().contains(told) && record.render_markdown().contains(told));
    // Results of the same evaluation need no note. Different targets make it a different
    // evaluation, and different examples cannot be compared at all.
    let same = judge(&stored, &better(), &Against::Model(first()));
    assert!(!same.reasons.iter().any(|reason| reason.starts_with(told)), "{:?}", same.reasons);
    let relabelled = side("old", "id,y_true,y_pred\na,1,1\nb,5,2\nc,3,1\n");
    let record = judge(&stored, &ours, &Against::Model(relabelled));
    assert_ne!(record.verdict, Verdict::CannotTest);
    assert!(record.reasons.iter().any(|reason| reason.starts_with(told)), "{:?}", record.reasons);
    let fewer = side("old", "id,y_true,y_pred\na,1,1\nb,2,2\n");
    let record = judge(&stored, &ours, &Against::Model(fewer));
    assert!(reason(&record).contains("1 only in m: c"), "{}", reason(&record));
    assert!(!record.reasons.iter().any(|reason| reason.starts_with(told)), "{:?}", record.reasons);
}

#[test]
fn single_example_gives_cannot_test_verdict() {
    let one = side("m", "id,y_true,y_pred\na,1,1\n");
    let record =
        judge(&gate([CheckSpec { min: Some(0.5), ..accuracy() }]), &one, &Against::Nothing);
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert!(reason(&record).contains("cannot estimate variance from a single example"));
    let spec = gate([CheckSpec { margin: Some(0.1), ..accuracy() }]);
    let record = judge(&spec, &one, &Against::Model(twin(&one)));
    assert_eq!(record.verdict, Verdict::CannotTest);
}

#[test]
fn a7_nan_and_infinite_metrics_cannot_be_tested() {
    let bad =
        |text: &str| numbers(200, |i| i as f64).replace("e0007,7\n", &format!("e0007,{text}\n"));
    let spec = gate([CheckSpec { max: Some(1000.0), ..latency() }]);
    for text in ["NaN", "", "1e309", "-inf"] {
        let record = judge(&spec, &side("m", &bad(text)), &Against::Nothing);
        assert_eq!(record.verdict, Verdict::CannotTest, "{text}");
        assert!(reason(&record).contains("e0007"), "{}", reason(&record));
        let back = DecisionRecord::from_bytes(&record.to_bytes()).expect("its own bytes");
        assert_eq!(back, record);
    }
    let one_percent =
        ResultsOptions { missing: Missing::DropUpTo(0.01), ..ResultsOptions::default() };
    let record = judge(&spec, &side_with("m", &bad("NaN"), &one_percent), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::Pass, "{:?}", record.reasons);
    assert_eq!(record.checks[0].conditions[0].left_out, 1);
    // An infinite value does not count as missing.
    let record = judge(&spec, &side_with("m", &bad("inf"), &one_percent), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::CannotTest);
    let many = numbers(200, |i| if i < 5 { f64::NAN } else { i as f64 });
    let record = judge(&spec, &side_with("m", &many, &one_percent), &Against::Nothing);
    assert!(reason(&record).contains("5 of 200 examples"), "{}", reason(&record));
    let flat = side("m", "{\"ms\": NaN}");
    assert_eq!(judge(&spec, &flat, &Against::Nothing).verdict, Verdict::CannotTest);
}

#[test]
fn unreadable_results_give_cannot_test_verdict() {
    let options = ResultsOptions::default();
    let twice = parse(&[("rows.csv", b"id,correct\na,1\na,0\n")], &options);
    let bad = Side { results: twice.map_err(|error| error.to_string()), ..better() };
    let record = judge(&demo(), &bad, &Against::Model(first()));
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert!(reason(&record).contains("results of digits@2"), "{}", reason(&record));
    assert_eq!(record, judge(&demo(), &bad, &Against::Model(first())));
}

#[test]
fn check_uses_only_result_files_that_contain_its_metric() {
    let side = |label: &str, second: &str| {
        let first = rows(200, |i| i % 20 == 0).replace("\ne", "\na");
        let files = [("a.csv", first.as_bytes()), ("b.csv", second.as_bytes())];
        let results = parse(&files, &ResultsOptions::default()).map_err(|error| error.to_string());
        let model = format!("digest of {label}");
        Side { label: label.into(), model, results, ..better() }
    };
    let times = numbers(50, |i| i as f64);
    let one = side("digits@1", &times);
    let bound = |check: CheckSpec| gate([CheckSpec { min: Some(0.80), ..check }]);
    let alone = judge(&bound(accuracy()), &one, &Against::Nothing);
    assert_eq!((alone.verdict, alone.checks[0].conditions[0].n), (Verdict::Pass, 200));
    // Both sides must have the metric for the same examples.
    let other = side("digits@2", &numbers(50, |i| i as f64).replace("ms", "correct"));
    let paired = gate([CheckSpec { margin: Some(0.02), ..accuracy() }]);
    let paired = judge(&paired, &one, &Against::Model(other));
    assert_eq!(paired.verdict, Verdict::CannotTest);
    assert!(reason(&paired).contains("only one of the two results"), "{}", reason(&paired));
}

#[test]
fn aggregate_metrics_support_only_absolute_bounds() {
    let flat = side("m", "{\"correct\": 0.91}");
    let spec = gate([CheckSpec { min: Some(0.9), ..accuracy() }]);
    let record = judge(&spec, &flat, &Against::Nothing);
    assert_eq!(record.verdict, Verdict::Pass);
    assert!(record.render_text().contains("no interval"), "{}", record.render_text());
    let spec = gate([CheckSpec { margin: Some(0.02), ..accuracy() }]);
    let record = judge(&spec, &flat, &Against::Model(first()));
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert!(reason(&record).contains("no per-example rows"));
    assert_eq!(reason(&record).lines().count(), 4, "three lines that give them");
}

#[test]
fn paired_numeric_metrics_allow_for_skew_and_also_report_t_interval() {
    let noise = |i: usize| ((i * 7919) % 101) as f64 / 10.0;
    let champion = Against::Model(side("a", &numbers(300, |i| 20.0 + noise(i))));
    let spec = gate([CheckSpec { margin: Some(1.0), ..latency() }]);
    let faster = side("b", &numbers(300, |i| 19.5 + noise(i + 3) * 0.9));
    let record = judge(&spec, &faster, &champion);
    let condition = &record.checks[0].conditions[0];
    assert_eq!(record.verdict, Verdict::Pass, "{:?}", record.reasons);
    assert_eq!(condition.method.as_deref(), Some("skew-t/1"));
    let [low, _] = condition.t_interval.expect("beside");
    assert!((low - condition.low.expect("finite")).abs() < 0.1);
    assert!(condition.estimate.expect("there") < 0.0, "faster is a negative difference");
    // With `goal: min`, an increase is a regression.
    let slower = side("c", &numbers(300, |i| 24.0 + noise(i + 3)));
    let record = judge(&spec, &slower, &champion);
    assert_eq!(record.verdict, Verdict::Fail);
    assert!(reason(&record).contains("higher than the champion"), "{}", reason(&record));
}

#[test]
fn percentile_checks_use_order_statistics() {
    let p95 = CheckSpec { stat: Stat::Quantile(0.95), max: Some(300.0), ..latency() };
    let record =
        judge(&gate([p95.clone()]), &side("m", &numbers(300, |i| i as f64)), &Against::Nothing);
    let condition = &record.checks[0].conditions[0];
    assert_eq!(condition.method.as_deref(), Some("order-statistics/1"));
    assert_eq!(record.verdict, Verdict::Pass);
    // Fewer than 59 values give no upper bound for the 95th percentile.
    let record =
        judge(&gate([p95.clone()]), &side("m", &numbers(58, |i| i as f64)), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::Inconclusive);
    assert_eq!(record.checks[0].conditions[0].high, None);
    assert!(record.render_text().contains(" or more"));
    let pair = CheckSpec { max: None, margin: Some(20.0), ..p95 };
    let champion = Against::Model(side("a", &numbers(300, |i| (i * 7 % 300) as f64 + 5.0)));
    let record = judge(&gate([pair]), &side("m", &numbers(300, |i| i as f64)), &champion);
    assert_eq!(record.verdict, Verdict::Pass, "{:?}", record.reasons);
    assert_eq!(record.checks[0].conditions[0].method.as_deref(), Some("paired-quantiles/1"));
}

#[test]
fn clustered_examples_widen_the_interval() {
    let grouped = |wrong: &dyn Fn(usize) -> bool| {
        let rows: String =
            (0..400).map(|i| format!("e{i},1,{},q{}\n", u8::from(!wrong(i)), i / 20)).collect();
        format!("id,y_true,y_pred,cluster_id\n{rows}")
    };
    let candidate = side("m", &grouped(&|i| (i / 20) % 5 == 0));
    let spec = gate([CheckSpec { min: Some(0.5), ..accuracy() }]);
    let record = judge(&spec, &candidate, &Against::Nothing);
    let condition = &record.checks[0].conditions[0];
    assert_eq!(condition.method.as_deref(), Some("korn-graubard/1"));
    assert_eq!(condition.clusters, Some(20));
    let width = condition.high.expect("finite") - condition.low.expect("finite");
    assert!(width > 0.3, "20 clusters, not 400 examples: {width}");
    let named = CheckSpec { method: Some(MethodName::Wilson), min: Some(0.5), ..accuracy() };
    let record = judge(&gate([named]), &candidate, &Against::Nothing);
    assert!(reason(&record).contains("cluster_id groups some of them"), "{}", reason(&record));
}

#[test]
fn slices_are_tested_separately_with_multiple_testing_correction() {
    let sliced = |wrong: &dyn Fn(usize) -> bool| {
        let rows: String =
            (0..1000).map(|i| format!("e{i},1,{},c{}\n", u8::from(!wrong(i)), i % 10)).collect();
        format!("id,y_true,y_pred,country\n{rows}")
    };
    let champion = Against::Model(side("a", &sliced(&|i| i % 25 == 0)));
    let by = CheckSpec { by: Some("country".into()), margin: Some(0.02), ..accuracy() };
    // Country c3 loses 9 points: significant by itself, but not after Holm's correction over ten
    // countries.
    let candidate = side("b", &sliced(&|i| i % 25 == 0 || (i % 10 == 3 && i < 90)));
    let with = |correct| {
        let spec = GateSpec { correct, ..gate([by.clone()]) };
        judge(&spec, &candidate, &champion)
    };
    let verdict = |record: &DecisionRecord| {
        let conditions = &record.checks[0].conditions;
        assert_eq!(conditions.len(), 10);
        conditions.iter().find(|c| c.slice.as_deref() == Some("c3")).expect("c3").verdict
    };
    assert_eq!(verdict(&with(Correction::None)), Verdict::Fail);
    let corrected = with(Correction::Holm);
    assert_eq!(verdict(&corrected), Verdict::Inconclusive);
    assert!(
        corrected.reasons.iter().any(|r| r.contains("after Holm's correction")),
        "{:?}",
        corrected.reasons
    );
    let unknown = CheckSpec { by: Some("city".into()), margin: Some(0.02), ..accuracy() };
    let record = judge(&gate([unknown]), &candidate, &champion);
    assert!(reason(&record).contains("available: y_true, y_pred, country"), "{}", reason(&record));
}

#[test]
fn warn_only_check_does_not_decide_the_verdict() {
    let warn =
        CheckSpec { name: "strict".into(), min: Some(0.999), on_fail: OnFail::Warn, ..accuracy() };
    let spec = gate([CheckSpec { min: Some(0.8), ..accuracy() }, warn.clone()]);
    let record = judge(&spec, &first(), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::Pass);
    assert!(record.reasons[1].starts_with("warning: strict"), "{:?}", record.reasons);
    let record = judge(&gate([warn]), &first(), &Against::Nothing);
    assert_eq!((record.verdict, &*record.reasons[0]), (Verdict::Pass, "the gate only advises"));
    assert!(record.reasons[1].starts_with("warning: strict"), "{:?}", record.reasons);
}

#[test]
fn a_missing_or_broken_champion_is_never_a_pass() {
    let spec = gate([CheckSpec { margin: Some(0.02), ..accuracy() }]);
    let record = judge(&spec, &first(), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::Inconclusive);
    assert!(
        record
            .summary()
            .starts_with("the first model has accuracy 94.99 %, and no check has a `min`")
    );
    let unknown = gate([CheckSpec { margin: Some(2.0), ..latency() }]);
    assert_eq!(judge(&unknown, &first(), &Against::Nothing).verdict, Verdict::CannotTest);
    let strict = GateSpec { if_none: IfNone::CannotTest, ..demo() };
    assert_eq!(judge(&strict, &first(), &Against::Nothing).verdict, Verdict::CannotTest);
    let broken = Against::Broken("KeyError: 'coef'".into());
    let record = judge(&demo(), &first(), &broken);
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert!(reason(&record).contains("KeyError: 'coef'"));
}

#[test]
fn anchor_margin_limits_cumulative_regression() {
    let spec = GateSpec { anchor_margin: Some(0.02), ..demo() };
    let (candidate, champion) = (first(), Against::Model(first()));
    let judge = |anchor: Against| {
        let input = GateInput {
            spec: &spec,
            candidate: &candidate,
            champion: &champion,
            anchor: &anchor,
            seed: 1,
            set_uses: 3,
        };
        decide(&input).expect("a valid rule")
    };
    assert_eq!(judge(Against::Model(first())).verdict, Verdict::Pass);
    let record = judge(Against::Model(side("digits@0", &rows(899, |_| false))));
    assert_eq!(record.verdict, Verdict::Fail);
    assert!(reason(&record).contains("than the anchor by more than"), "{}", reason(&record));
}

#[test]
fn error_rows_are_not_scored_as_zero_latency() {
    let text = "id,ms,error\na,5,\nb,,timeout\nc,7,\n";
    let spec = gate([CheckSpec { max: Some(30.0), ..latency() }]);
    let record = judge(&spec, &side("m", text), &Against::Nothing);
    assert_eq!(record.verdict, Verdict::CannotTest);
    assert!(reason(&record).contains("would score 0, the best value"), "{}", reason(&record));
    let drop = ResultsOptions {
        error_rows: ErrorRows::Drop,
        error_rows_max: Some(0.4),
        ..ResultsOptions::default()
    };
    let record = judge(&spec, &side_with("m", text, &drop), &Against::Nothing);
    assert_eq!(record.checks[0].conditions[0].n, 2);
}

#[test]
fn decision_record_is_reproducible_byte_for_byte() {
    let noise = |i: usize| ((i * 7919) % 101) as f64 / 3.0;
    let both = |shift: f64| {
        let rows: String = (0..300)
            .map(|i| format!("e{i},1,{},{}\n", u8::from(i % 9 != 0), noise(i) + shift))
            .collect();
        format!("id,y_true,y_pred,ms\n{rows}")
    };
    let (candidate, champion) = (side("b", &both(0.1)), side("a", &both(0.0)));
    let numeric = CheckSpec { max: Some(40.0), margin: None, ..latency() };
    let spec = gate([CheckSpec { min: Some(0.8), margin: Some(0.02), ..accuracy() }, numeric]);
    let champion = Against::Model(champion);
    let record = judge(&spec, &candidate, &champion);
    let bytes = record.to_bytes();
    let stored = DecisionRecord::from_bytes(&bytes).expect("its own bytes");
    assert_eq!(stored.to_bytes(), bytes, "reading loses nothing");
    assert_eq!(judge(&stored.spec, &candidate, &champion).to_bytes(), bytes);

    let other = judge(&spec, &side("b", &both(0.2)), &champion);
    assert_ne!(other.candidate.results_digest, stored.candidate.results_digest);
    let now = format!("{{\"format\":{RECORD_FORMAT},");
    let newer = String::from_utf8(bytes).expect("json").replace(&now, "{\"format\":9,");
    let error = DecisionRecord::from_bytes(newer.as_bytes()).expect_err("a newer one");
    assert!(matches!(error, RecordError::Newer { found: 9 }));
}

#[test]
fn adding_a_check_does_not_change_other_checks_intervals() {
    let candidate = side("b", &numbers(100, |i| (i * i % 37) as f64));
    let check = CheckSpec { max: Some(30.0), method: Some(MethodName::Bca), ..latency() };
    let more = CheckSpec { name: "another".into(), max: Some(20.0), ..latency() };
    let alone = judge(&gate([check.clone()]), &candidate, &Against::Nothing);
    let both = judge(&gate([more, check]), &candidate, &Against::Nothing);
    let ends = |record: &DecisionRecord, i: usize| {
        let condition = &record.checks[i].conditions[0];
        (condition.low, condition.high)
    };
    assert_eq!(ends(&alone, 0), ends(&both, 1));
}

#[test]
fn invalid_gate_specs_and_inapplicable_methods_are_reported() {
    let input = |spec: &GateSpec| {
        let (candidate, nothing) = (first(), Against::Nothing);
        decide(&GateInput {
            spec,
            candidate: &candidate,
            champion: &nothing,
            anchor: &nothing,
            seed: 0,
            set_uses: 0,
        })
    };
    assert_eq!(input(&gate([])), Err(SpecError::NoChecks));
    let misfit = CheckSpec { method: Some(MethodName::Newcombe), min: Some(0.5), ..accuracy() };
    let record = judge(&gate([misfit]), &first(), &Against::Nothing);
    assert!(reason(&record).contains("method newcombe requires pairs of 0/1 values"));
    let unknown = CheckSpec { metric: "bleu".into(), min: Some(0.5), ..accuracy() };
    let record = judge(&gate([unknown]), &first(), &Against::Nothing);
    assert!(reason(&record).contains("no metric `bleu`; available:"), "{}", reason(&record));
}

#[test]
fn gate_report_escapes_user_supplied_text() {
    let label = "m\u{1b}[31m|<script>\n# pwned";
    let candidate = side(label, &rows(100, |i| i % 3 == 0));
    let record = judge(&demo(), &candidate, &Against::Nothing);
    assert!(!record.render_text().contains('\u{1b}'));
    let markdown = record.render_markdown();
    assert!(!markdown.contains("<script>") && !markdown.contains("\n# pwned"), "{markdown}");
}
