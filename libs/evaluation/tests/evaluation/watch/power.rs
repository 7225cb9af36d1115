//! Every signal detects a worse revision, in every phase.

use runyard_evaluation::watch::{SampleRole, SignalKey, WatchValue};
use runyard_testkit::case_count;
use runyard_types::WatchSettings;

use super::traffic::{BAD, GOOD, Model, Rollout, everything};

/// Checks that `new` always raises an alarm that contains `reason`, within a median of `within` of
/// its requests: as a canary, and alone after 2,000 requests of `old`.
fn check_detected(old: Model, new: Model, reason: &str, within: u32) {
    for (before, weight) in [(0, 0.25), (2_000, 1.0)] {
        let mut needed = [1, 2, 3, 4, 5, 6, 7].map(|seed| {
            let mut rollout = Rollout::new(seed, &everything(true), 1);
            rollout.step(before, 0.0, old, new);
            let served = rollout.step(20_000, weight, old, new).expect("an alarm");
            let given = rollout.monitor.crossing().expect("a reason");
            assert!(given.contains(reason), "{given}");
            assert!(rollout.monitor.signals().iter().any(|signal| signal.evidence == 1.0));
            (served, given.to_owned())
        });
        needed.sort_unstable();
        println!("weight {weight}: {:?}", needed[3]);
        assert!(needed[3].0 <= within, "weight {weight}: {needed:#?}");
    }
}

#[test]
fn fivefold_error_rate_is_detected() {
    check_detected(GOOD, Model { error_rate: BAD.error_rate, ..GOOD }, "revision 2 ", 250);
}

#[test]
fn doubled_latency_is_detected() {
    check_detected(GOOD, Model { latency_ms: BAD.latency_ms, ..GOOD }, "latency was above", 300);
}

#[test]
fn doubled_time_to_first_byte_is_detected() {
    check_detected(GOOD, Model { first_byte_ms: BAD.first_byte_ms, ..GOOD }, "first byte", 100);
}

#[test]
fn lower_feedback_is_detected_on_any_scale() {
    check_detected(GOOD, Model { rating: BAD.rating, ..GOOD }, "score was below", 300);
    let (old, new) =
        (Model { rating: |_| 1e308, ..GOOD }, Model { rating: |u| -1e308 * u, ..GOOD });
    check_detected(old, new, "score was below 1.00e308", 50);
}

#[test]
fn shift_between_labels_is_detected() {
    check_detected(GOOD, Model { label: BAD.label, ..GOOD }, "field `label` was \"", 300);
}

#[test]
fn shift_of_numbers_is_detected() {
    check_detected(GOOD, Model { score: BAD.score, ..GOOD }, "field `score` was below", 300);
}

#[test]
fn missing_field_is_detected() {
    check_detected(GOOD, Model { label: |_| WatchValue::Missing, ..GOOD }, "was missing", 50);
}

#[test]
fn collapse_of_a_thousand_labels_to_one_is_detected() {
    let old = Model { label: |u| WatchValue::label(&format!("{u:.3}")), ..GOOD };
    check_detected(old, Model { label: |_| WatchValue::label("0.123"), ..GOOD }, "rare label", 50);
}

#[test]
fn drift_after_many_good_requests_is_detected_soon() {
    let all = everything(true);
    let settings = WatchSettings { latency: all.latency, ..WatchSettings::default() };
    for weight in [0.5, 1.0] {
        let mut rollout = Rollout::new(1, &settings, 1);
        rollout.step(5_000, 0.0, GOOD, GOOD);
        assert_eq!(rollout.step(case_count(50_000, 1_000_000), weight, GOOD, GOOD), None);
        for (model, signal) in [(Model { error_rate: GOOD.error_rate, ..BAD }, 1), (BAD, 0)] {
            let needed = (1..2_000).find(|_| {
                rollout.step(1, weight, GOOD, model);
                rollout.monitor.signals()[signal].evidence == 1.0
            });
            println!("weight {weight}: {needed:?}, {:?}", rollout.monitor.crossing());
            assert!(needed.is_some(), "{:?}", rollout.monitor.signals());
        }
    }
}

#[test]
fn first_revision_keeps_its_own_baseline_through_alarms_and_storage() {
    let good = Model { error_rate: 0.0, ..GOOD };
    let drifted = Model { score: BAD.score, ..good };
    let mut first = Rollout::new(1, &everything(true), 1);
    assert_eq!(first.step(1_500, 1.0, good, good), None);
    assert!(first.step(1_000, 1.0, good, drifted).is_some());
    let stored = serde_json::to_string(&first.monitor.baseline()).expect("plain data");
    for mut rollout in [first, Rollout::new(2, &everything(true), 1)] {
        rollout.monitor.restart(&serde_json::from_str(&stored).expect("its own text"));
        assert_eq!(rollout.step(6_000, 1.0, good, good), None);
        rollout.step(1_000, 1.0, good, drifted);
        let reason = rollout.monitor.crossing().expect("an alarm");
        assert!(reason.ends_with("for its first 1000"), "{reason}");
    }
}

#[test]
fn numbers_that_are_not_finite_are_not_counted() {
    let mut monitor = Rollout::new(1, &everything(true), 1).monitor;
    let role = SampleRole { is_new: true, weight: None, for_baseline: true };
    for score in [f64::NAN, f64::INFINITY, 4.0] {
        monitor.observe(role, SignalKey::Feedback, &WatchValue::Number(score));
    }
    assert_eq!(monitor.signals()[3].detail, "mean 4; collecting a baseline");
}
