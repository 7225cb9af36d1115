//! Early stopping, importance and the confirmed score.

use std::collections::BTreeSet;

use runyard_pipeline_model::{EarlyStop, EarlyStopKind, RungUnit, TuneMethod};
use runyard_tuning::{
    StoppedEarly, TrialOutcome, confirmed_score, importance, rungs, should_stop, trial_seed,
};

use crate::common::{name, number, sweep, tune, uniform, values};

const ASHA: EarlyStop = EarlyStop {
    kind: EarlyStopKind::Asha,
    min_step: 1,
    max_step: Some(27),
    eta: 3,
    by: RungUnit::Steps,
};

#[test]
fn rungs_grow_by_eta_and_end_before_the_last_step() {
    assert_eq!(rungs(&ASHA), [1, 3, 9]);
    assert_eq!(rungs(&EarlyStop { min_step: u64::MAX / 2, max_step: None, ..ASHA }).len(), 1);
}

#[test]
fn asha_continues_the_best_third_and_ties() {
    let others = [1.0, 2.0, 3.0, 4.0, 5.0];
    assert_eq!(
        [0.5, 1.5, 2.0, 2.5].map(|loss| should_stop(&ASHA, loss, &others)),
        [false, false, false, true]
    );
    assert!(!should_stop(&ASHA, 9.0, &[]));
    assert!(should_stop(&ASHA, f64::NAN, &[]));
}

#[test]
fn the_median_rule_waits_for_four_other_trials() {
    let rule = EarlyStop { kind: EarlyStopKind::Median, ..ASHA };
    assert!(!should_stop(&rule, 9.0, &[1.0, 2.0, 3.0]));
    assert_eq!(
        [2.5, 3.5].map(|loss| should_stop(&rule, loss, &[1.0, 2.0, 3.0, 4.0])),
        [false, true]
    );
}

#[test]
fn importance_orders_parameters_by_their_effect() {
    let axes = [
        ("noise", values(&["a", "b", "c"])),
        ("small", uniform(-1.0, 1.0)),
        ("large", uniform(-1.0, 1.0)),
    ];
    let tune = tune(TuneMethod::Random, &axes);
    let trials = sweep(&tune, 120, |point| {
        3.0 * number(point, "large").abs() + number(point, "small") / 2.0
    });
    let (names, shares): (Vec<_>, Vec<_>) = importance(&tune, &trials).unwrap().into_iter().unzip();
    assert_eq!(names, ["large", "small", "noise"].map(name));
    assert!(shares[0] > 0.6 && shares[2] < 0.05, "{shares:?}");
    assert_eq!(importance(&tune, &trials[..5]), Ok(Vec::new()));
    assert_eq!(importance(&tune, &sweep(&tune, 40, |_| 1.0)), Ok(Vec::new()));
}

#[test]
fn stopped_trials_give_no_importance() {
    let tune = tune(TuneMethod::Random, &[("batch", uniform(0.0, 1.0)), ("lr", uniform(0.0, 1.0))]);
    // Only `lr` decides the final loss, and only `batch` that at the first rung.
    let mut trials = sweep(&tune, 30, |point| number(point, "lr"));
    for trial in trials.iter_mut().filter(|trial| number(&trial.point, "batch") > 0.3) {
        trial.outcome = TrialOutcome::Stopped { rung: 0, loss: number(&trial.point, "batch") };
    }
    assert_eq!(importance(&tune, &trials), Err(StoppedEarly));
}

#[test]
fn the_confirmed_score_has_a_t_interval() {
    // The 97.5% quantile of Student's t with two degrees of freedom is 4.302653.
    let (low, high) = confirmed_score(&[1.0, 2.0, 3.0]).unwrap().interval.unwrap();
    let half_width = 4.302_653 / 3.0_f64.sqrt();
    assert!((low - (2.0 - half_width)).abs() < 1e-5 && (high - (2.0 + half_width)).abs() < 1e-5);
    assert_eq!(confirmed_score(&[1.0]).unwrap().interval, None);
    assert_eq!([confirmed_score(&[]), confirmed_score(&[1.0, f64::NAN])], [None, None]);
}

#[test]
fn each_trial_has_its_own_seed() {
    let seeds: BTreeSet<u32> = (0..500).map(|trial| trial_seed(1, trial)).collect();
    assert!(seeds.len() == 500 && seeds.iter().all(|seed| i32::try_from(*seed).is_ok()));
}
