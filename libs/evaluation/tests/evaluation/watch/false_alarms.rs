//! Revisions that are equal, or differ in accepted ways, rarely raise an alarm.

use runyard_testkit::case_count;
use runyard_types::WatchSettings;

use super::traffic::{BAD, GOOD, Model, Rollout, everything};

/// Runs `count` rollouts of `8 × step` requests at each gateway, and checks the rate of alarms.
fn check_equal_revisions(settings: &WatchSettings, gateways: u32, step: u32, count: u32) {
    let has_alarm = |seed: u32| {
        let mut rollout = Rollout::new(seed.into(), settings, gateways);
        // A shadow step is a comparison at weight 0.5.
        [0.0, 0.5, 0.05, 0.25, 0.75, 1.0, 1.0, 1.0]
            .into_iter()
            .any(|weight| rollout.step(step, weight, GOOD, GOOD).is_some())
    };
    let alarms = (0..count).filter(|n| (n * gateways..(n + 1) * gateways).any(has_alarm)).count();
    let allowed = count as usize * usize::from(settings.false_alarm_permille) / 1_000;
    println!("{alarms} false alarms; {allowed} are allowed");
    assert!(alarms <= allowed, "{alarms} of {count}");
}

#[test]
fn at_most_one_percent_of_equal_rollouts_raise_an_alarm() {
    check_equal_revisions(&everything(true), 1, 80, case_count(100, 1_000));
}

#[test]
fn at_most_one_percent_of_equal_rollouts_raise_an_alarm_without_tolerance() {
    check_equal_revisions(&everything(false), 1, 80, case_count(100, 1_000));
}

#[test]
#[ignore = "long: simulates 6 million requests"]
fn false_alarm_rate_holds_for_long_rollouts_at_two_gateways() {
    check_equal_revisions(&everything(false), 2, 400, 1_000);
}

#[test]
fn gateways_share_the_false_alarm_rate() {
    let errors_only = WatchSettings { false_alarm_permille: 100, ..WatchSettings::default() };
    let failing = Model { error_rate: 1.0, ..GOOD };
    let has_alarm =
        |seed| Rollout::new(seed, &errors_only, 8).step(50, 0.2, failing, failing).is_some();
    let alarms = (0..1_000).filter(|n| (n * 8..n * 8 + 8).any(has_alarm)).count();
    assert!((10..=100).contains(&alarms), "{alarms} of 1,000");
}

/// Checks that at most one of 20 rollouts without any tolerance raises an alarm.
fn check_silent(run: impl Fn(&mut Rollout)) {
    let alarm = |seed| {
        let mut rollout = Rollout::new(seed, &everything(false), 1);
        run(&mut rollout);
        rollout.monitor.crossing().map(str::to_owned)
    };
    let alarms: Vec<String> = (0..20).filter_map(alarm).collect();
    assert!(alarms.len() <= 1, "{alarms:#?}");
}

#[test]
fn both_revisions_getting_worse_as_the_weight_rises_is_no_alarm() {
    check_silent(|rollout| {
        for (weight, both) in [(0.05, GOOD), (0.5, BAD), (0.1, GOOD), (0.9, BAD)] {
            rollout.step(700, weight, both, both);
        }
    });
}

#[test]
fn sampling_error_of_a_small_baseline_is_no_alarm() {
    let model = Model { error_rate: 0.2, ..GOOD };
    check_silent(|rollout| {
        rollout.step(60, 0.0, model, model);
        rollout.step(3_000, 1.0, model, model);
    });
}

#[test]
fn heavy_sticky_user_on_the_new_revision_is_no_alarm() {
    check_silent(|rollout| {
        for user in 1..2_000 {
            let weight = if user < 1_200 { 0.2 } else { 1.0 };
            let is_new = rollout.uniform() < weight;
            rollout.request(weight, is_new, Some(user), GOOD);
            rollout.request(weight, true, Some(0), Model { error_rate: 0.5, ..BAD });
        }
    });
}

#[test]
fn better_revision_and_a_fraction_of_a_millisecond_are_no_alarm() {
    let old = Model { first_byte_ms: 0.1, label: GOOD.label, score: GOOD.score, ..BAD };
    let new = Model { first_byte_ms: 0.6, ..GOOD };
    check_silent(|rollout| {
        rollout.step(1_500, 0.3, old, new);
        rollout.step(1_000, 1.0, old, new);
    });
}

#[test]
fn stall_of_half_a_second_under_load_is_no_alarm() {
    check_silent(|rollout| {
        for weight in [0.2, 1.0] {
            rollout.gap_ms = 100.0;
            rollout.step(500, weight, GOOD, GOOD);
            rollout.gap_ms = 1.0;
            rollout.step(500, weight, GOOD, Model { latency_ms: 1e5, ..GOOD });
        }
    });
}

#[test]
fn differences_within_the_tolerances_are_accepted() {
    let new = Model { latency_ms: 2_300.0, first_byte_ms: 590.0, score: |u| u + 0.04, ..GOOD };
    for is_tolerant in [true, false] {
        let mut rollout = Rollout::new(1, &everything(is_tolerant), 1);
        rollout.step(20_000, 0.5, GOOD, new);
        assert_eq!(rollout.step(20_000, 1.0, GOOD, new).is_none(), is_tolerant);
    }
}
