//! Tests the advice about examples that are not independent.

use runyard_evaluation::gate::{Against, CheckSpec, DecisionRecord};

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
