//! Which points each method tries.

use std::collections::BTreeSet;

use runyard_pipeline_model::{Distribution, SearchPoint, Tune, TuneMethod};
use runyard_tuning::{Sampler, Trial, TrialOutcome};

use crate::common::{name, number, sweep, tune, uniform, values};

const METHODS: [TuneMethod; 4] =
    [TuneMethod::Tpe, TuneMethod::Random, TuneMethod::Sobol, TuneMethod::Grid];

fn plane(method: TuneMethod) -> Tune {
    tune(method, &[("x", uniform(-5.0, 5.0)), ("y", uniform(-5.0, 5.0))])
}

fn bowl(point: &SearchPoint) -> f64 {
    (number(point, "x") - 1.0).powi(2) + (number(point, "y") + 2.0).powi(2)
}

/// A space of 25 points: `adam`, and `sgd` with each momentum, times five sizes.
fn conditional(method: TuneMethod) -> Tune {
    let mut tune = tune(
        method,
        &[
            ("size", Distribution::Int { min: 1, max: 5 }),
            ("optimizer", values(&["adam", "sgd"])),
            ("momentum", values(&["0", "0.5", "0.9", "0.99"])),
        ],
    );
    tune.parameters[2].when.insert(name("optimizer"), vec!["sgd".into()]);
    tune
}

#[test]
fn a_new_sampler_continues_with_the_same_points() {
    for method in METHODS {
        let tune = conditional(method);
        let trials = sweep(&tune, 20, |point| number(point, "size"));
        for done in [0, 7, 19] {
            assert_eq!(
                Sampler::new(&tune).suggest(&trials[..done], 1),
                [trials[done].point.clone()]
            );
        }
        assert_ne!(sweep(&Tune { seed: 2, ..tune }, 20, |point| number(point, "size")), trials);
    }
}

#[test]
fn conditional_parameters_appear_only_when_their_condition_holds() {
    for method in METHODS {
        for Trial { point, .. } in sweep(&conditional(method), 25, |point| number(point, "size")) {
            assert_eq!(point.contains_key(&name("momentum")), point[&name("optimizer")] == "sgd");
        }
    }
}

#[test]
fn no_point_is_repeated_while_others_are_untried() {
    for (method, count) in [(TuneMethod::Tpe, 20), (TuneMethod::Sobol, 20), (TuneMethod::Grid, 25)]
    {
        let trials = sweep(&conditional(method), count, |point| number(point, "size"));
        assert_eq!(trials.iter().map(|trial| &trial.point).collect::<BTreeSet<_>>().len(), count);
    }
}

#[test]
fn a_grid_ends_with_its_last_point_and_has_a_size_limit() {
    assert_eq!(sweep(&conditional(TuneMethod::Grid), 100, |_| 0.0).len(), 25);
    let size = |rows| {
        let axes = [
            ("x", Distribution::Int { min: 1, max: 64 }),
            ("y", Distribution::Int { min: 1, max: rows }),
        ];
        tune(TuneMethod::Grid, &axes).grid().map(|points| points.len())
    };
    assert_eq!([size(64), size(65), size(i64::MAX)], [Some(4_096), None, None]);
    assert_eq!(plane(TuneMethod::Grid).grid(), None);
}

#[test]
fn sobol_puts_one_of_sixteen_points_into_each_sixteenth_of_the_plane() {
    let cell =
        |point: &SearchPoint| ["x", "y"].map(|axis| ((number(point, axis) + 5.0) / 2.5) as u8);
    let points = Sampler::new(&plane(TuneMethod::Sobol)).suggest(&[], 16);
    assert_eq!(points.iter().map(cell).collect::<BTreeSet<_>>().len(), 16);
}

#[test]
fn tpe_gets_much_closer_to_the_optimum_than_random_search() {
    let regret = |method| {
        let best = |seed| {
            let trials = sweep(&Tune { seed, ..plane(method) }, 60, bowl);
            trials.iter().map(|trial| bowl(&trial.point)).fold(f64::INFINITY, f64::min)
        };
        (0..5).map(best).sum::<f64>()
    };
    assert!(regret(TuneMethod::Tpe) * 10.0 < regret(TuneMethod::Random));
}

#[test]
fn tpe_avoids_the_region_in_which_trials_crash() {
    let loss = |point: &SearchPoint| if number(point, "x") < -1.0 { f64::NAN } else { bowl(point) };
    let trials = sweep(&plane(TuneMethod::Tpe), 60, loss);
    let crashes = trials[20..].iter().filter(|trial| trial.outcome == TrialOutcome::Failed).count();
    assert!(crashes < 8, "{crashes} of 40 crashed; random search would crash 16 times");
    assert_eq!(sweep(&plane(TuneMethod::Tpe), 30, |_| f64::NAN).len(), 30);
}

#[test]
fn tpe_keeps_away_from_running_trials_but_not_from_abandoned_ones() {
    let tune = tune(TuneMethod::Tpe, &[("x", uniform(-5.0, 5.0))]);
    let finished = sweep(&tune, 12, |point| number(point, "x").abs());
    let distance_from_optimum = |outcome| {
        let mut trials = finished.clone();
        trials.extend(vec![Trial { point: [(name("x"), "0.0".into())].into(), outcome }; 30]);
        number(&Sampler::new(&tune).suggest(&trials, 1)[0], "x").abs()
    };
    assert!(distance_from_optimum(TrialOutcome::Abandoned) < 1.0);
    assert!(distance_from_optimum(TrialOutcome::Running) > 1.0);
}
