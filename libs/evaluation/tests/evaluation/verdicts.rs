//! Tests that a gate neither promotes a bad model nor blocks a good one on awkward data.

use runyard_evaluation::gate::{
    Against, CheckSpec, DecisionRecord, GateSpec, Goal, Inconclusive, MethodName, Stat, Verdict,
};
use runyard_evaluation::results::{ErrorRows, ResultsOptions};

use crate::gate::{accuracy, gate, judge, latency, numbers, reason, side, side_with, twin};

fn csv(header: &str, n: usize, row: impl Fn(usize) -> String) -> String {
    (0..n).fold(format!("id,{header}\n"), |text, i| text + &format!("e{i:04},{}\n", row(i)))
}

fn alone(check: CheckSpec, text: &str) -> DecisionRecord {
    judge(&gate([check]), &side("m", text), &Against::Nothing)
}

fn against_itself(check: CheckSpec, text: &str) -> DecisionRecord {
    let candidate = side("m", text);
    judge(&gate([check]), &candidate, &Against::Model(twin(&candidate)))
}

#[track_caller]
fn assert_verdict(record: &DecisionRecord, verdict: Verdict) {
    assert_eq!(record.verdict, verdict, "{}", record.render_text());
}

fn named(metric: &str) -> CheckSpec {
    CheckSpec { metric: metric.into(), ..accuracy() }
}

#[test]
fn crashed_rows_never_help_whichever_way_the_metric_points() {
    let crashed = |value: &str| {
        csv("ms,error", 200, |i| if i < 10 { format!("{value},") } else { ",timeout".into() })
    };
    for goal in [Goal::Min, Goal::Max] {
        let record = alone(CheckSpec { max: Some(30.0), goal, ..latency() }, &crashed("500"));
        assert_verdict(&record, Verdict::CannotTest);
    }
    let log_likelihood = CheckSpec { min: Some(-1.0), goal: Goal::Max, ..latency() };
    let record = alone(log_likelihood, &crashed("-5"));
    assert!(reason(&record).contains("better than the negative values"), "{}", reason(&record));
}

#[test]
fn dropped_error_rows_have_a_limit_in_the_whole_set_and_in_each_slice() {
    let options = ResultsOptions { error_rows: ErrorRows::Drop, ..ResultsOptions::default() };
    let with_errors = |count: usize, by: Option<&str>| {
        let text = csv("correct,error,part", 1000, |i| {
            format!("{},{}", if i < count { ",oom" } else { "1," }, if i < 50 { "a" } else { "b" })
        });
        let check = CheckSpec { min: Some(0.5), by: by.map(str::to_owned), ..accuracy() };
        judge(&gate([check]), &side_with("m", &text, &options), &Against::Nothing)
    };
    let few = with_errors(40, None);
    assert_verdict(&few, Verdict::Pass);
    assert!(few.notes.iter().any(|note| note.contains("40 of 1000 examples")), "{:?}", few.notes);
    assert!(reason(&with_errors(51, None)).contains("51 of 1000 rows, more than the 5 %"));
    assert!(reason(&with_errors(40, Some("part"))).contains("40 of these 50 examples"));
}

#[test]
fn a_correction_never_turns_a_failure_into_a_promotion() {
    let text =
        csv("correct,ms,part", 400, |i| format!("{},{},p{}", u8::from(i >= 52), i % 7, i % 20));
    let failing = CheckSpec { min: Some(0.9), ..accuracy() };
    let slices = CheckSpec { max: Some(100.0), by: Some("part".into()), ..latency() };
    let with = |inconclusive| {
        let spec = GateSpec { inconclusive, ..gate([failing.clone(), slices.clone()]) };
        judge(&spec, &side("m", &text), &Against::Nothing)
    };
    assert_verdict(&with(Inconclusive::Block), Verdict::Inconclusive);
    assert_verdict(&with(Inconclusive::Allow), Verdict::Fail);
}

#[test]
fn a_clear_failure_survives_the_correction_with_few_resamples() {
    let text = csv("ms,part", 4000, |i| format!("{},p{}", 100 + i % 13, i % 200));
    let method = Some(MethodName::Percentile);
    let check = CheckSpec { max: Some(10.0), by: Some("part".into()), method, ..latency() };
    let spec = GateSpec { resamples: 999, ..gate([check]) };
    assert_verdict(&judge(&spec, &side("m", &text), &Against::Nothing), Verdict::Fail);
}

#[test]
fn two_examples_show_nothing_by_any_bootstrap() {
    for method in [None, Some(MethodName::Bca), Some(MethodName::Percentile)] {
        let check = CheckSpec { min: Some(0.59), method, ..named("f") };
        assert_verdict(&alone(check, "id,f\na,0.6\nb,0.8\n"), Verdict::Inconclusive);
    }
}

#[test]
fn blank_cluster_ids_do_not_narrow_the_interval() {
    let text = csv("correct,cluster_id", 200, |i| {
        format!(
            "{},{}",
            u8::from(i % 11 != 5),
            if i < 4 { format!("q{}", i / 2) } else { String::new() }
        )
    });
    assert_verdict(
        &alone(CheckSpec { min: Some(0.9), ..accuracy() }, &text),
        Verdict::Inconclusive,
    );
}

#[test]
fn a_named_method_that_passes_where_the_default_would_not_says_so() {
    let (check, text) =
        (CheckSpec { max: Some(12.1), ..latency() }, numbers(6, |i| 8.0 + i as f64));
    assert_verdict(&alone(check.clone(), &text), Verdict::Inconclusive);
    let record = alone(CheckSpec { method: Some(MethodName::T), ..check }, &text);
    assert_verdict(&record, Verdict::Pass);
    assert!(record.checks[0].conditions[0].reason.contains("the default method would not pass"));
}

#[test]
fn identical_scores_keep_a_margin() {
    for stat in [Stat::Mean, Stat::Quantile(0.95)] {
        let check = CheckSpec { margin: Some(2.0), stat, ..latency() };
        assert_verdict(
            &against_itself(check.clone(), &numbers(400, |i| i as f64 / 3.0)),
            Verdict::Pass,
        );
        assert_verdict(
            &against_itself(check, &numbers(400, |i| (i % 5 + 1) as f64)),
            Verdict::Pass,
        );
    }
    let better = CheckSpec { margin: Some(0.0), ..latency() };
    assert_verdict(&against_itself(better, &numbers(400, |i| i as f64)), Verdict::Inconclusive);
}

#[test]
fn perfect_scores_and_quantiles_pass_with_clusters_or_weights() {
    for column in ["cluster_id", "weight"] {
        let text =
            csv(&format!("correct,ms,{column}"), 600, |i| format!("1,{},{}", 5 + i % 6, 1 + i / 3));
        assert_verdict(&alone(CheckSpec { min: Some(0.95), ..accuracy() }, &text), Verdict::Pass);
        let p95 = CheckSpec { stat: Stat::Quantile(0.95), max: Some(30.0), ..latency() };
        assert_verdict(&alone(p95, &text), Verdict::Pass);
        let margin = CheckSpec { margin: Some(0.02), ..accuracy() };
        assert_verdict(&against_itself(margin, &text), Verdict::Pass);
    }
}

#[test]
fn too_few_clusters_for_a_bound_are_named_as_the_cause() {
    let text = csv("correct,cluster_id", 1000, |i| format!("1,q{}", i % 10));
    let record = alone(CheckSpec { min: Some(0.9), ..accuracy() }, &text);
    assert!(
        reason(&record).contains("10 clusters cannot show more than 74.11 %"),
        "{}",
        reason(&record)
    );
}

#[test]
fn a_slice_of_one_example_is_inconclusive() {
    let text = csv("correct,part", 201, |i| format!("1,{}", if i == 0 { "rare" } else { "usual" }));
    let check = CheckSpec { min: Some(0.9), by: Some("part".into()), ..accuracy() };
    assert_verdict(&alone(check, &text), Verdict::Inconclusive);
}

#[test]
fn any_column_can_be_a_slice() {
    let text = csv("y_true,y_pred,year,adult", 400, |i| {
        format!("{0},{0},{1},{2}", i % 2, 2020 + i % 2, i < 200)
    });
    for by in ["y_true", "year", "adult"] {
        let record = alone(CheckSpec { min: Some(0.9), by: Some(by.into()), ..accuracy() }, &text);
        assert_verdict(&record, Verdict::Pass);
        assert_eq!(record.checks[0].conditions.len(), 2, "{by}");
    }
}

#[test]
fn set_metrics_work_with_bounds_margins_slices_and_clusters() {
    let model = |label: &str, every: usize| {
        let text = csv("y_true,y_score,part,cluster_id", 2000, |i| {
            let (truth, wrong) = (i % 3 == 0, i % every == 1);
            let score = if truth != wrong { 0.7 } else { 0.1 } + (i % 17) as f64 / 100.0;
            format!("{},{score},p{},q{}", u8::from(truth), i / 1000, i / 2)
        });
        side(label, &text)
    };
    let (good, bad) = (model("good", 50), model("bad", 5));
    for metric in
        ["f1", "f1_macro", "recall", "mcc", "balanced_accuracy", "roc_auc", "average_precision"]
    {
        let by = Some("part".to_owned());
        let spec = gate([CheckSpec { min: Some(0.85), margin: Some(0.02), by, ..named(metric) }]);
        let record = judge(&spec, &good, &Against::Model(bad.clone()));
        assert_verdict(&record, Verdict::Pass);
        let check = &record.checks[0];
        assert_eq!((check.stat.as_str(), check.conditions.len()), ("set", 4));
        assert_eq!(check.conditions[0].clusters, Some(500));
        assert_verdict(&judge(&spec, &bad, &Against::Model(good.clone())), Verdict::Fail);
    }
    let p95 = CheckSpec { stat: Stat::Quantile(0.95), min: Some(0.5), ..named("f1") };
    assert!(reason(&judge(&gate([p95]), &good, &Against::Nothing)).contains("remove `stat`"));
}

#[test]
fn a_crash_does_not_beat_a_champion_with_negative_scores() {
    let crashed = side("m", &csv("reward,error", 100, |_| "-100,oom".into()));
    let champion = Against::Model(side("a", &csv("reward", 100, |i| format!("-{}", 1 + i % 3))));
    for check in [
        CheckSpec { margin: Some(0.05), ..named("reward") },
        CheckSpec { min: Some(-1.5), ..named("reward") },
    ] {
        assert_verdict(&judge(&gate([check]), &crashed, &champion), Verdict::CannotTest);
    }
}

#[test]
fn the_champions_crashes_do_not_flatter_the_candidate() {
    let champion =
        side("a", &csv("correct,error", 1000, |i| if i < 500 { ",timeout" } else { "1," }.into()));
    let candidate = side("m", &csv("correct", 1000, |i| u8::from(i % 5 < 3).to_string()));
    let spec = gate([CheckSpec { margin: Some(0.01), ..accuracy() }]);
    let record = judge(&spec, &candidate, &Against::Model(champion));
    assert_verdict(&record, Verdict::Fail);
    assert!(record.notes[0].starts_with("champion: 500 of 1000 examples"), "{:?}", record.notes);
}

#[test]
fn the_drop_limit_also_holds_for_weight_and_for_each_class() {
    let options = ResultsOptions { error_rows: ErrorRows::Drop, ..ResultsOptions::default() };
    let decide = |metric: &str, text: String| {
        let spec = gate([CheckSpec { min: Some(0.5), ..named(metric) }]);
        judge(&spec, &side_with("m", &text, &options), &Against::Nothing)
    };
    let heavy =
        csv("correct,weight,error", 1000, |i| if i < 40 { ",100,oom" } else { "1,1," }.into());
    assert!(reason(&decide("correct", heavy)).contains("80.6 % of the weight"));
    let row = |i| {
        if i < 45 {
            "1,,oom"
        } else if i < 60 {
            "1,1,"
        } else {
            "0,0,"
        }
        .to_owned()
    };
    let record = decide("recall", csv("y_true,y_pred,error", 1000, row));
    assert!(reason(&record).contains("45 of the 60 examples"), "{}", reason(&record));
}

#[test]
fn error_rows_without_weight_cluster_or_slice_take_the_champions() {
    let model = |label: &str, crashes: usize, wrong: usize| {
        let row = |i: usize| match i < crashes {
            true => ",,,,oom".to_owned(),
            false => format!("{},{},q{},l{},", u8::from(i % wrong != 9), 1 + i % 3, i / 2, i % 2),
        };
        side(label, &csv("correct,weight,cluster_id,lang,error", 4000, row))
    };
    let spec = gate([CheckSpec { margin: Some(0.02), by: Some("lang".into()), ..accuracy() }]);
    let record = judge(&spec, &model("m", 2, 100), &Against::Model(model("a", 0, 10)));
    assert_verdict(&record, Verdict::Pass);
    let sizes: Vec<u64> = record.checks[0].conditions.iter().map(|condition| condition.n).collect();
    assert_eq!(sizes, [2000, 2000]);
}

#[test]
fn identical_constants_and_quantiles_of_few_values_keep_a_margin() {
    let check = CheckSpec { margin: Some(0.01), ..latency() };
    assert_verdict(&against_itself(check.clone(), &numbers(100, |_| 1000.0)), Verdict::Pass);
    let p95 = CheckSpec { stat: Stat::Quantile(0.95), ..check };
    let text = numbers(1000, |i| if i % 20 == 0 { 50.0 } else { 10.0 });
    assert_verdict(&against_itself(p95, &text), Verdict::Pass);
}

#[test]
fn codes_that_are_equal_only_as_numbers_cannot_be_tested() {
    for (target, prediction, other) in
        [("250.10", "250.1", "1,unknown"), ("250.0", "250", "V01,V01")]
    {
        let row = |i| if i == 0 { other.to_owned() } else { format!("{target},{prediction}") };
        let record =
            alone(CheckSpec { min: Some(0.5), ..accuracy() }, &csv("y_true,y_pred", 100, row));
        assert!(reason(&record).contains("as a number but not as a code"), "{}", reason(&record));
    }
}

#[test]
fn messages_for_the_forge_quote_no_cells() {
    let text = csv("y_true,y_pred,rouge,salary", 100, |i| {
        format!(
            "secret”{i},secret“{i}x,0.9,{}",
            if i == 3 { "secret".to_owned() } else { i.to_string() }
        )
    });
    for metric in ["rouge", "correct", "salary", "f1"] {
        let record = alone(CheckSpec { min: Some(0.5), ..named(metric) }, &text);
        assert!(record.render_text().contains("secret"), "{}", record.render_text());
        let posted = record.render_markdown() + &record.summary();
        assert!(!posted.contains("secret"), "{posted}");
        let shown = record.summary_with_cells();
        assert!(!shown.contains("“…”") && !shown.contains("gate show"), "{shown}");
        let public = record.render_public_markdown() + &record.public_summary();
        assert!(public.contains("| check |") && !public.contains(['“', '*']), "{public}");
    }
}

#[test]
fn assumed_direction_stands_beside_the_figure_in_every_report() {
    let [candidate, champion] = [("new", 900), ("old", 200)]
        .map(|(label, ms)| side(label, &numbers(40, |i| (ms + i) as f64)));
    let champion = Against::Model(champion);
    for is_goal_assumed in [true, false] {
        let check = CheckSpec { goal: Goal::Max, is_goal_assumed, margin: Some(50.0), ..latency() };
        let record = judge(&gate([check]), &candidate, &champion);
        for report in [record.render_text(), record.render_markdown(), record.summary()] {
            let says_so = |line: &str| {
                line.contains("+700") && line.contains("assuming that higher is better")
            };
            assert_eq!(report.lines().any(says_so), is_goal_assumed, "{report}");
        }
        assert!(!record.spec.checks[0].is_goal_assumed, "older clients could not read the spec");
    }
}
