//! Tests margins that are a share of the champion's value.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};
use runyard_evaluation::gate::{
    Against, CheckSpec, DecisionRecord, GateInput, GateSpec, Goal, MethodName, Side, Standing,
    Stat, Verdict, decide, promoted_metrics,
};
use runyard_testkit::case_count;

use crate::gate::{gate, judge, latency, numbers, reason, side, twin};
use crate::seed_gates::judge_seeds;

fn relative(metric: &str, margin: f64) -> CheckSpec {
    CheckSpec { metric: metric.into(), margin: Some(margin), is_relative: true, ..latency() }
}

/// Returns a model whose times and errors are about `factor` times the usual ones.
fn model(factor: f64) -> Side {
    let row = |i: u32| {
        let ms = factor * f64::from(100 + i * 37 % 201) + (f64::from(i) * factor).sin();
        format!("e{i},{ms},{},0.5,{ms}\n", 9 + i % 3)
    };
    let rows: String = (0..804).map(row).collect();
    side(&factor.to_string(), &format!("id,ms,tokens,y_true,y_pred\n{rows}"))
}

fn compare(check: CheckSpec, candidate: &Side, champion: &Side) -> DecisionRecord {
    judge(&gate([check]), candidate, &Against::Model(twin(champion)))
}

#[test]
fn relative_margin_decides_every_kind_of_metric_with_one_seed_or_several() {
    let seeds = |factor: f64| [1.0, 1.001, 0.999].map(|luck| model(factor * luck));
    let [lowest, lower, champion, higher, highest] = [0.92, 0.98, 1.0, 1.02, 1.08].map(seeds);
    for (check, within, beyond) in [
        (relative("ms", 0.05), &higher, &highest),
        (CheckSpec { stat: Stat::Quantile(0.95), ..relative("ms", 0.05) }, &higher, &highest),
        (relative("rmse", 0.05), &higher, &highest),
        (relative("sum(ms) / sum(tokens)", 0.05), &higher, &highest),
        (CheckSpec { goal: Goal::Max, ..relative("ms", 0.05) }, &lower, &lowest),
    ] {
        let spec = gate([check.clone()]);
        for (candidate, verdict) in [(within, Verdict::Pass), (beyond, Verdict::Fail)] {
            for count in [1, 3] {
                let record = judge_seeds(&spec, &candidate[..count], &champion[..count]);
                assert_eq!(record.verdict, verdict, "{}", record.render_text());
                assert!(record.summary().contains("margin 5 % relative"), "{}", record.summary());
            }
        }
        let same = compare(check, &champion[0], &champion[0]);
        assert_eq!((same.verdict, same.standing()), (Verdict::Pass, Some(Standing::Equal)));
    }
}

#[test]
fn relative_margin_is_the_paired_test_against_a_multiple_of_the_champion() {
    let usual = |i: usize| (100 + i * 37 % 201) as f64;
    let candidate = side("new", &numbers(50, |i| usual(i) + (i % 19) as f64));
    let p_pass = |check, factor: f64| {
        let check = CheckSpec { method: Some(MethodName::T), ..check };
        let champion = side("old", &numbers(50, |i| factor * usual(i)));
        compare(check, &candidate, &champion).checks[0].conditions[0].p_pass.expect("a test")
    };
    let expected = p_pass(CheckSpec { margin: Some(0.0), ..latency() }, 1.05);
    assert!((0.001..0.5).contains(&expected), "{expected}");
    assert!((p_pass(relative("ms", 0.05), 1.0) - expected).abs() < 1e-9);
}

#[test]
fn champion_without_a_positive_value_is_untestable() {
    for value in [0.0, -3.0] {
        let [new, old] = [-5.0, value].map(|value| side("m", &numbers(30, |_| value)));
        let record = compare(relative("ms", 0.05), &new, &old);
        assert_eq!(record.verdict, Verdict::CannotTest);
        assert!(reason(&record).ends_with("write the margin in the unit of `ms`"));
    }
}

#[test]
fn anchor_neither_applies_to_a_relative_margin_nor_is_replaced_for_it() {
    let absolute =
        CheckSpec { name: "tokens".into(), is_relative: false, ..relative("tokens", 0.1) };
    let spec = &GateSpec { anchor_margin: Some(0.1), ..gate([relative("ms", 0.05), absolute]) };
    let [champion, anchor] = &[1.0, 0.5].map(|factor| Against::Model(model(factor)));
    let input = GateInput { spec, candidate: &model(1.02), champion, anchor, seed: 7, set_uses: 0 };
    let record = decide(&input).expect("a valid gate");
    assert_eq!(record.verdict, Verdict::Pass);
    assert!(record.checks.iter().all(|check| !record.replaces_anchor_of(&check.name)));
    assert!(record.equals_champion(), "a noisy latency must not keep an outdated anchor");
}

#[test]
fn live_quality_takes_its_share_of_the_value_at_promotion() {
    let results = model(1.0).results.expect("rows");
    let metric = promoted_metrics(&gate([relative("rmse", 0.2)]), &results, None, 0.005).remove(0);
    assert_eq!(metric.margin, 0.2 * metric.at_promotion.expect("a value").value);
}

/// The margin is wide, so that the champion's own sampling error matters.
#[test]
fn model_at_its_relative_margin_passes_no_more_often_than_promised() {
    let trials = case_count(30, 1000);
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut uniform = || (f64::from(random.next_u32()) + 0.5) / 2_f64.powi(32);
    let p90 = CheckSpec { stat: Stat::Quantile(0.9), ..relative("ms", 0.5) };
    let checks = [relative("ms", 0.5), p90, relative("wrong", 0.5), relative("rmse", 0.5)];
    let named =
        checks.map(|check| CheckSpec { name: format!("{} {}", check.metric, check.stat), ..check });
    let spec = GateSpec { resamples: 999, ..gate(named) };

    let mut passes = [0_u32; 4];
    for _ in 0..trials {
        let lengths = Vec::from_iter((0..200).map(|_| -uniform().ln()));
        let [candidate, champion] = [1.5, 1.0].map(|factor: f64| {
            let rows = lengths.iter().enumerate().map(|(i, length)| {
                let ms = factor * (length - uniform().ln());
                format!("e{i},{ms},{},0.5,{}\n", u8::from(uniform() < 0.2 * factor), 0.5 + ms)
            });
            side(
                &factor.to_string(),
                &format!("id,ms,wrong,y_true,y_pred\n{}", String::from_iter(rows)),
            )
        });
        let record = judge(&spec, &candidate, &Against::Model(champion));
        for (count, check) in passes.iter_mut().zip(&record.checks) {
            assert_ne!(check.verdict, Some(Verdict::CannotTest));
            *count += u32::from(check.verdict == Some(Verdict::Pass));
        }
    }

    println!("passes in {trials} trials: {passes:?}");
    let expected = 0.05 * f64::from(trials);
    assert!(passes.iter().all(|count| f64::from(*count) <= expected + 2.8 * expected.sqrt()));
}
