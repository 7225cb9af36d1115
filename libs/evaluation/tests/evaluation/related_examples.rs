//! Tests the advice about examples that are not independent.

use runyard_evaluation::gate::{
    Against, CheckSpec, DecisionRecord, GateSpec, Goal, Inconclusive, Verdict,
};

use crate::gate::{gate, judge, side};

/// Returns a number between -0.5 and 0.5 that depends only on `key`.
fn noise(key: &str) -> f64 {
    f64::from(blake3::hash(key.as_bytes()).as_bytes()[0]) / 255.0 - 0.5
}

fn check() -> CheckSpec {
    CheckSpec { name: "q".into(), metric: "q".into(), ..CheckSpec::default() }
}

#[test]
fn stores_that_share_daily_errors_are_noticed() {
    let model = |name: &str, daily: f64| {
        let rows = String::from_iter((0..400).map(|i| {
            let (store, day) = (i / 40, i % 40);
            let value = noise(&format!("{name}{i}")) + daily * noise(&day.to_string());
            format!("store{store}/day{day},{value}\n")
        }));
        side(name, &format!("id,q\n{rows}"))
    };
    let spec = gate([CheckSpec { margin: Some(0.5), ..check() }]);
    let summary =
        |daily| judge(&spec, &model("new", daily), &Against::Model(model("old", 0.0))).summary();
    assert!(summary(1.0).contains("correlated within 40 ID suffixes"), "{}", summary(1.0));
    assert!(!summary(0.0).contains("correlated"));
}

/// Compares two models on 28 days of 10 stores. A store's `change` lasts for all of its days.
fn compare_stores(
    change: [f64; 10],
    id: impl Fn(usize) -> String,
    cluster: &str,
) -> DecisionRecord {
    let model = |name: &str, scale: f64| {
        let rows = String::from_iter((0..280).map(|i| {
            format!("{},{i},{}\n", id(i), noise(&format!("{name}{i}")) + scale * change[i / 28])
        }));
        side(name, &format!("id,{cluster},q\n{rows}"))
    };
    let spec = GateSpec {
        inconclusive: Inconclusive::Ask,
        blocks_undecided_gain: true,
        ..gate([CheckSpec { margin: Some(0.0), ..check() }])
    };
    judge(&spec, &model("new", 1.0), &Against::Model(model("old", 0.0)))
}

#[test]
fn correlated_rows_get_the_clustered_interval() {
    let mixed = [3.0, -3.0, 2.0, 4.0, -2.0, 3.0, -4.0, 2.0, -2.0, 4.0];
    let by_store = |i: usize| format!("store{}/{i}", i / 28);
    let outcome =
        |record: DecisionRecord| (record.verdict, record.checks[0].conditions[0].clusters);

    let record = compare_stores(mixed, by_store, "row");
    assert!(
        record.summary().contains("its interval is that of 10 clusters"),
        "{}",
        record.summary()
    );
    assert!(!record.is_rejected(), "the clusters are a guess, so a person decides");
    assert_eq!(outcome(record), (Verdict::Inconclusive, Some(10)));
    let equal = compare_stores([3.0, -3.0].repeat(5).try_into().expect("ten"), by_store, "row");
    assert!(equal.is_rejected(), "it is not better with any clusters");
    assert_eq!(outcome(equal), (Verdict::Inconclusive, None));
    let series = compare_stores(mixed, |i| i.to_string(), "row");
    assert_eq!(outcome(series), (Verdict::Inconclusive, Some(18)));

    let better = compare_stores(mixed.map(|it| it + 5.0), by_store, "row");
    assert_eq!(outcome(better), (Verdict::Pass, Some(10)));
    let worse = compare_stores(mixed.map(|it| -it), by_store, "row");
    assert_eq!(outcome(worse), (Verdict::Fail, None), "a rejection stands");
    let independent = compare_stores(mixed, by_store, "cluster_id");
    assert_eq!(outcome(independent), (Verdict::Pass, None));
}

/// Judges by a margin of 0.01 on 10 topics of 100 examples. `wrong` says for the candidate and the champion
/// which examples they get wrong.
fn compare_topics(metric: &str, goal: Goal, wrong: [fn(usize) -> bool; 2]) -> DecisionRecord {
    let model = |name: &str, wrong: fn(usize) -> bool| {
        let rows = String::from_iter((0..1000).map(|i| {
            let edits = usize::from(wrong(i));
            format!("topic{}/{i},{},{},{edits},2\n", i / 100, i % 2, (i + edits) % 2)
        }));
        side(name, &format!("id,y_true,y_pred,edits,words\n{rows}"))
    };
    let spec = gate([CheckSpec { metric: metric.into(), goal, margin: Some(0.01), ..check() }]);
    judge(&spec, &model("new", wrong[0]), &Against::Model(model("old", wrong[1])))
}

#[test]
fn model_that_is_never_worse_passes_a_margin() {
    for (metric, goal) in [
        ("correct", Goal::Max),
        ("f1", Goal::Max),
        ("edits", Goal::Min),
        ("sum(edits)/sum(words)", Goal::Min),
    ] {
        let record = compare_topics(metric, goal, [|i| i % 9 == 0, |i| i % 9 == 0 || i < 40]);
        let condition = &record.checks[0].conditions[0];
        assert!(condition.correlation.is_some(), "{metric}");
        assert_eq!((record.verdict, condition.clusters), (Verdict::Pass, None), "{metric}");
    }
}

#[test]
fn margin_gets_the_clustered_interval_only_if_the_losses_are_correlated() {
    let verdict = |wrong: fn(usize) -> bool| {
        compare_topics("correct", Goal::Max, [wrong, |i| i < 80]).verdict
    };
    assert_eq!(verdict(|i| i % 20 == 0), Verdict::Pass);
    assert_eq!(verdict(|i| i >= 950), Verdict::Inconclusive);
}

#[test]
fn clustered_test_needs_more_clusters() {
    let rows = String::from_iter((0..140).map(|i| format!("e{i},c{},{i}\n", i / 10)));
    let model = side("m", &format!("id,cluster_id,q\n{rows}"));
    let record =
        judge(&gate([CheckSpec { min: Some(60.0), ..check() }]), &model, &Against::Nothing);
    let needed = record.checks[0].conditions[0].examples_needed.expect("inconclusive");
    let says = |record: &DecisionRecord, text: String| {
        record.statistical_remarks().iter().any(|it| it.text == text)
    };

    let clusters = needed.div_ceil(10);
    assert!(says(
        &record,
        format!("More clusters would decide q: about {clusters} instead of 14.")
    ));
    let stored = DecisionRecord { champion_method: Some("release/1".into()), ..record };
    assert!(says(&stored, format!("More examples would decide q: about {needed} instead of 140.")));
}
