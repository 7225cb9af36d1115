//! Tests sweeps whose trials or confirmation runs fail, or whose scores are all equal.

use super::control::{extend, retry};
use super::*;

const LATER: &str = "  use: { run: x, env: { SCORE: '${{ s.best.value }}' } }\n";

#[test]
fn sweep_whose_first_trials_fail_alike_stops_until_a_user_continues_it() {
    for continuation in [retry(), extend(1)] {
        let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 40, parallel: 2"), ""));
        (0..9).for_each(|number| it.crash(number));
        let sweep = it.task("s");
        assert_eq!((sweep.state, it.summary().trials.len()), (TaskState::Failed, 9));
        assert!(sweep.reason.contains("first 9 trials all failed"), "{}", sweep.reason);
        assert!(sweep.reason.contains("trial 0: exit status 1"), "{}", sweep.reason);

        it.apply(continuation);
        (0..12).for_each(|number| it.crash(number));
        assert_eq!(it.task("s").state, TaskState::Active);
    }
}

#[test]
fn sweep_goes_on_while_some_values_may_work() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 40, parallel: 2"), ""));
    it.start(0);
    (1..25).for_each(|number| it.crash(number));
    assert_eq!(it.summary().trials.len(), 26, "the first trial is still training");

    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 40, parallel: 2"), ""));
    (0..8).for_each(|number| it.crash(number));
    it.complete(8, 1.0);
    assert_eq!(it.summary().trials.len(), 11, "the last open trial worked");

    let grid = "method: grid, parallel: 1, parameters: { batch: { min: 1, max: 12 } }";
    let mut it = SweepCluster::new(&file(grid, ""));
    (0..11).for_each(|number| it.crash(number));
    it.complete(11, 1.0);
    assert_eq!(it.task("s").state, TaskState::Succeeded);
}

#[test]
fn winner_that_fails_most_confirmation_runs_is_not_passed_on() {
    let confirmed_by = |second_score: f64| {
        let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 1, confirm: 3"), LATER));
        it.complete(0, 0.1);
        it.crash(10_000);
        it.complete(10_001, second_score);
        it.complete(10_002, 0.5);
        it
    };

    let refuted = confirmed_by(f64::NAN);
    let sweep = refuted.task("s");
    assert!(sweep.reason.contains("failed in 2 of 3 confirmation runs"), "{}", sweep.reason);
    assert_eq!((sweep.state, refuted.task("use").state), (TaskState::Failed, TaskState::Skipped));

    let doubtful = confirmed_by(0.5);
    assert_eq!(doubtful.task("use").env["SCORE"], "0.5");
    assert!(doubtful.summary().warnings()[0].contains("failed in 1 of 3"));
}

#[test]
fn equal_scores_give_a_warning() {
    let mut it = SweepCluster::new(&file(&format!("{RANDOM}, trials: 3"), ""));
    it.complete(0, 0.5);
    assert!(!it.summary().is_tied());
    it.complete(1, 0.5);
    assert!(it.summary().is_tied() && it.summary().warnings()[0].contains("the same `loss`, 0.5"));
    it.complete(2, 0.6);
    assert!(it.summary().warnings().is_empty());
}
