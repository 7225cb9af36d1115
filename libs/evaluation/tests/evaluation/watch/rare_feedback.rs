//! A rare rate, such as that of clicks, is judged relative to its size, and has a valid interval.

use runyard_evaluation::watch::{
    FeedbackDifference, FeedbackSums, SampleRole, SignalKey, WatchValue,
};
use runyard_testkit::case_count;
use runyard_types::{FeedbackWatch, WatchSettings};

use super::traffic::Rollout;

fn rollout(seed: u32, feedback: FeedbackWatch) -> Rollout {
    let settings = WatchSettings { feedback: Some(feedback), ..WatchSettings::default() };
    Rollout::new(seed.into(), &settings, 1)
}

/// Sends a score of 0 or 1 for each of `users`, the share `weight` of whom get the new revision.
/// Returns after how many of them there first was an alarm.
fn click(rollout: &mut Rollout, users: u32, weight: f64, [old, new]: [f64; 2]) -> Option<u32> {
    let mut alarm = None;
    for user in 0..users {
        let is_new = rollout.uniform() < weight;
        let score = f64::from(rollout.uniform() < if is_new { new } else { old });
        let role = SampleRole {
            is_new,
            weight: (weight > 0.0 && weight < 1.0).then_some(weight),
            for_baseline: !is_new || weight >= 1.0,
        };
        rollout.monitor.observe(role, SignalKey::Feedback, &WatchValue::Number(score));
        alarm = alarm.or(rollout.monitor.crossing().map(|_| user));
    }
    alarm
}

/// Counts the alarms in 20 canary steps at 50%.
fn alarms(feedback: FeedbackWatch, users: u32, rates: [f64; 2]) -> usize {
    let mut needed: Vec<u32> =
        (0..20).filter_map(|seed| click(&mut rollout(seed, feedback), users, 0.5, rates)).collect();
    needed.sort_unstable();
    println!("{rates:?}: {} alarms, the tenth after {:?} users", needed.len(), needed.get(9));
    needed.len()
}

fn difference(rollout: &Rollout) -> Option<FeedbackDifference> {
    FeedbackDifference::of(rollout.monitor.feedback_sums().as_slice(), false)
}

#[test]
fn halved_click_rate_is_detected_unless_a_tolerance_accepts_it() {
    assert!(alarms(FeedbackWatch::default(), 24_000, [0.032, 0.016]) >= 16);
    assert_eq!(alarms(FeedbackWatch::with_tolerance(20), 24_000, [0.032, 0.016]), 0);
}

#[test]
fn loss_of_clicks_is_detected_although_the_first_samples_had_none() {
    for feedback in [FeedbackWatch::default(), FeedbackWatch::with_tolerance(0)] {
        let mut rollout = rollout(1, feedback);
        assert_eq!(click(&mut rollout, 2_000, 0.5, [0.0, 0.0]), None);
        assert!(click(&mut rollout, 60_000, 0.5, [0.002, 0.0]).is_some());
        let reason = rollout.monitor.crossing().expect("an alarm");
        assert!(reason.starts_with("the feedback score was above 0 in"), "{reason}");
    }
}

#[test]
fn fall_of_clicks_is_detected_at_full_traffic() {
    for (feedback, is_detected) in
        [(FeedbackWatch::default(), true), (FeedbackWatch::with_tolerance(20), false)]
    {
        let mut rollout = rollout(1, feedback);
        click(&mut rollout, 5_000, 0.0, [0.032; 2]);
        assert_eq!(click(&mut rollout, 24_000, 1.0, [0.032, 0.01]).is_some(), is_detected);
    }
}

#[test]
fn falls_within_the_default_tolerance_are_accepted() {
    for rates in [[0.032, 0.029], [0.2, 0.181], [0.4, 0.381], [0.97, 0.951], [0.016, 0.032]] {
        let alarm = click(&mut rollout(1, FeedbackWatch::default()), 200_000, 0.5, rates);
        assert_eq!(alarm, None, "{rates:?}");
    }
}

#[test]
fn at_most_one_percent_of_equal_click_rates_raise_an_alarm() {
    let count = case_count(100, 1_000);
    for rate in [0.003, 0.032, 0.3] {
        let has_alarm = |seed: &u32| {
            let mut rollout = rollout(*seed, FeedbackWatch::default());
            let mut steps = [0.05, 0.5, 0.9, 1.0].into_iter();
            steps.any(|weight| click(&mut rollout, 2_000, weight, [rate; 2]).is_some())
        };
        let alarms = (0..count).filter(has_alarm).count() as u32;
        println!("{rate}: {alarms} false alarms in {count}");
        assert!(alarms <= count / 100, "{rate}: {alarms} of {count}");
    }
}

#[test]
fn summary_of_a_rare_rate_covers_more_than_the_latest_scores() {
    let mut rollout = rollout(1, FeedbackWatch::default());
    click(&mut rollout, 4_000, 0.5, [0.032; 2]);
    click(&mut rollout, 600, 0.5, [0.0; 2]);
    let detail = &rollout.monitor.signals()[1].detail;
    assert_eq!(detail.matches("mean 0.0").count(), 2, "{detail}");
}

#[test]
fn baseline_of_release_0_5_is_kept() {
    let mut before = rollout(1, FeedbackWatch::with_tolerance(20));
    click(&mut before, 2_000, 0.0, [0.5; 2]);
    click(&mut before, 1, 1.0, [0.5; 2]);

    let mut after = rollout(2, FeedbackWatch::default());
    after.monitor.restart(&before.monitor.baseline());
    assert!(click(&mut after, 1_000, 1.0, [0.5, 0.1]).is_some());
}

#[test]
fn interval_holds_the_difference_at_every_look() {
    let count = case_count(40, 1_000);
    for (weight, rates) in
        [(0.05, [0.032; 2]), (0.05, [0.003; 2]), (0.5, [0.032, 0.016]), (0.5, [0.5, 0.6])]
    {
        let is_ever_wrong = |seed: &u32| {
            let mut rollout = rollout(*seed, FeedbackWatch::default());
            (0..400).any(|_| {
                click(&mut rollout, 25, weight, rates);
                let interval = difference(&rollout).and_then(|it| it.interval);
                interval.is_some_and(|(low, high)| !(low..=high).contains(&(rates[1] - rates[0])))
            })
        };
        let wrong = (0..count).filter(is_ever_wrong).count() as u32;
        println!("{weight}, {rates:?}: {wrong} of {count} were ever wrong");
        assert!(wrong <= count / 20, "{weight}, {rates:?}: {wrong} of {count}");
    }
}

#[test]
fn interval_shows_a_gain_but_no_trend_that_both_revisions_share() {
    let mut better = rollout(1, FeedbackWatch::default());
    click(&mut better, 24_000, 0.5, [0.032, 0.048]);
    assert!(difference(&better).and_then(|it| it.interval).is_some_and(|(low, _)| low > 0.0));

    // Plain means would be 0.42 and 0.24.
    let mut equal = rollout(1, FeedbackWatch::default());
    click(&mut equal, 10_000, 0.1, [0.1; 2]);
    click(&mut equal, 10_000, 0.5, [0.5; 2]);
    click(&mut equal, 10_000, 1.0, [0.9; 2]);
    let (low, high) = difference(&equal).and_then(|it| it.interval).expect("an interval");
    assert!(low < 0.0 && high > 0.0 && high - low < 0.08, "{low} to {high}");
}

#[test]
fn sticky_users_at_several_gateways_do_not_narrow_the_interval() {
    let mut rollout = rollout(1, FeedbackWatch::default());
    click(&mut rollout, 1_000, 0.5, [0.3; 2]);
    let sums = rollout.monitor.feedback_sums().expect("scores");
    let width = |gateways: &[FeedbackSums], is_sticky| {
        let difference = FeedbackDifference::of(gateways, is_sticky).expect("scores");
        difference.interval.map(|(low, high)| high - low).expect("an interval")
    };
    assert!((width(&[sums; 3], true) - width(&[sums], true)).abs() < 1e-9);
    assert!(width(&[sums; 3], false) < 0.6 * width(&[sums], false));
}

#[test]
fn few_constant_or_huge_scores_give_no_interval() {
    for (count, scores) in [(40, [0.0, 1.0]), (2_000, [0.1; 2]), (2_000, [1e308, -1e308])] {
        let mut rollout = rollout(1, FeedbackWatch::default());
        for index in 0..count {
            let role =
                SampleRole { is_new: index % 2 == 0, weight: Some(0.3), for_baseline: false };
            let score = WatchValue::Number(scores[index / 2 % 2]);
            rollout.monitor.observe(role, SignalKey::Feedback, &score);
        }
        assert_eq!(difference(&rollout).and_then(|it| it.interval), None, "{scores:?}");
    }
}
