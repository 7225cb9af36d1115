//! The values that each distribution gives.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use runyard_pipeline_model::{Distribution, SearchPoint, TuneMethod};
use runyard_tuning::Sampler;

use crate::common::{name, number, tune, uniform, values};

fn draws(distribution: Distribution, count: usize) -> Vec<String> {
    let tune = tune(TuneMethod::Random, &[("x", distribution)]);
    Sampler::new(&tune).suggest(&[], count).into_iter().flat_map(SearchPoint::into_values).collect()
}

fn share_below(distribution: Distribution, limit: f64) -> f64 {
    let below =
        draws(distribution, 2_000).iter().filter(|x| x.parse::<f64>().unwrap() < limit).count();
    below as f64 / 2_000.0
}

#[test]
fn draws_follow_their_distribution() {
    let weighted = Distribution::Values {
        values: ["3", "1", "2"].map(Into::into).into(),
        probabilities: vec![0.1, 0.7, 0.2],
    };
    for (distribution, limit, expected) in [
        (uniform(0.0, 10.0), 3.0, 0.3),
        (Distribution::Uniform { min: 1e-5, max: 1e-1, log: true, step: None }, 1e-4, 0.25),
        (Distribution::Int { min: 1, max: 4 }, 2.0, 0.25),
        (Distribution::Normal { mu: 5.0, sigma: 2.0, log: false, step: None }, 7.0, 0.841),
        (Distribution::Normal { mu: 0.0, sigma: 1.0, log: true, step: None }, 1.0, 0.5),
        (Distribution::Beta { a: 2.0, b: 1.0, step: None }, 0.5, 0.25),
        (weighted, 2.0, 0.7),
    ] {
        let share = share_below(distribution.clone(), limit);
        assert!((share - expected).abs() < 0.04, "{distribution:?}: {share}");
    }
}

#[test]
fn steps_give_short_multiples_inside_the_range() {
    let stepped = |min, max, step| {
        let drawn = draws(Distribution::Uniform { min, max, log: false, step: Some(step) }, 200);
        Vec::from_iter(BTreeSet::from_iter(drawn))
    };
    assert_eq!(stepped(0.0, 0.3, 0.1), ["0.0", "0.1", "0.2", "0.3"]);
    assert_eq!(stepped(10.0, 60.0, 16.0), ["16", "32", "48"]);
    assert_eq!(stepped(-1.0, 1.0, 1.0), ["-1", "0", "1"]);
}

#[test]
fn sampler_and_pipeline_spell_a_value_the_same_way() {
    for distribution in [
        Distribution::Uniform { min: -0.3, max: 0.7, log: false, step: Some(0.1) },
        Distribution::Uniform { min: 16.0, max: 256.0, log: true, step: Some(8.0) },
        Distribution::Uniform { min: 1e-7, max: 1.0, log: true, step: None },
        Distribution::Normal { mu: 0.0, sigma: 3.0, log: false, step: Some(2.0) },
        Distribution::Beta { a: 0.01, b: 1_000.0, step: None },
        Distribution::Beta { a: 2.0, b: 2.0, step: Some(0.25) },
    ] {
        for value in draws(distribution.clone(), 100) {
            assert_eq!(distribution.find(&value), Some(value), "{distribution:?}");
        }
    }
}

#[test]
fn known_points_are_completed_and_checked() {
    let tune = tune(TuneMethod::Tpe, &[("x", uniform(0.0, 1.0)), ("y", values(&["a", "b"]))]);
    let sampler = Sampler::new(&tune);
    let known = |key: &str, value: &str| SearchPoint::from([(name(key), value.to_owned())]);
    let point = sampler.complete(&known("y", "b"), 0);
    assert!(point[&name("y")] == "b" && (0.0..=1.0).contains(&number(&point, "x")));
    assert!(sampler.admits(&point));
    for outside in [known("x", "1.5"), known("x", "nan"), known("y", "c")] {
        assert!(!sampler.admits(&outside), "{outside:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn values_stay_inside_any_range(a in proptest::num::f64::NORMAL, b in proptest::num::f64::NORMAL, log: bool) {
        let (a, b) = if log { (a.abs(), b.abs()) } else { (a, b) };
        let (min, max) = (a.min(b), a.max(b));
        for value in draws(Distribution::Uniform { min, max, log, step: None }, 8) {
            prop_assert!((min..=max).contains(&value.parse().unwrap()), "{value}");
        }
    }
}
