//! Tests gates on results with a `seed` column.

use std::slice::from_ref;

use runyard_evaluation::gate::{CheckSpec, DecisionRecord, Side, Stat, Verdict};

use super::{assert_says, is_right, judge_seeds, margin, models};
use crate::gate::{accuracy, gate, latency, side};

/// Returns a model's rows for these seeds, each with its accuracy. `keeps` selects the rows by
/// example and seed.
fn results(label: &str, seeds: &[(usize, f64)], keeps: fn(usize, usize) -> bool) -> Side {
    let mut csv = "id,seed,y_true,y_pred,y_score,ms,group,weight,cluster_id\n".to_owned();
    for &(seed, percent) in seeds {
        for example in (0..1000).step_by(3).filter(|example| keeps(*example, seed)) {
            let truth = example % 2;
            let predicted = if is_right(example, seed, percent) { truth } else { 1 - truth };
            let score = 0.1 + 0.5 * predicted as f64 + ((example * seed) % 31) as f64 / 100.0;
            let ms = (example * (seed + 6)) % 97 + 10 * seed;
            let (group, weight, cluster) = (example % 4 / 2, 1 + example % 5, example / 6);
            csv += &format!(
                "e{example},{seed},{truth},{predicted},{score},{ms},g{group},{weight},{cluster}\n"
            );
        }
    }
    side(label, &csv)
}

const CANDIDATE: [(usize, f64); 3] = [(1, 95.0), (2, 82.0), (3, 93.0)];
const CHAMPION: [(usize, f64); 3] = [(4, 82.0), (5, 88.0), (6, 84.0)];

fn complete(label: &str, seeds: &[(usize, f64)]) -> Side {
    results(label, seeds, |_, _| true)
}

#[test]
fn seed_column_gives_the_interval_of_sibling_models_for_every_kind_of_metric() {
    let metric = |name: &str| CheckSpec { name: name.into(), metric: name.into(), ..accuracy() };
    let checks = [
        CheckSpec { by: Some("group".into()), ..accuracy() },
        CheckSpec { stat: Stat::Quantile(0.9), ..latency() },
        metric("ms"),
        metric("f1"),
        metric("roc_auc"),
    ];
    let spec = gate(checks.map(|check| CheckSpec { margin: Some(0.0), ..check }));
    let read = |label: &str, seeds: &[(usize, f64)]| complete(label, seeds).narrowed_to(&spec);
    let by_column = judge_seeds(&spec, &[read("new", &CANDIDATE)], &[read("old", &CHAMPION)]);
    let split = |seeds: [(usize, f64); 3]| seeds.map(|seed| read(&seed.0.to_string(), &[seed]));
    let by_siblings = judge_seeds(&spec, &split(CANDIDATE), &split(CHAMPION));

    let figures = |record: &DecisionRecord| -> Vec<_> {
        let conditions = record.checks.iter().flat_map(|check| &check.conditions);
        conditions.map(|c| (c.estimate, c.low, c.high, c.seeds.is_some())).collect()
    };
    assert_eq!(figures(&by_column), figures(&by_siblings));
    assert!(figures(&by_column).iter().all(|(_, low, _, has_seeds)| low.is_some() && *has_seeds));
}

#[test]
fn gain_within_the_spread_of_a_seed_column_is_inconclusive() {
    let (candidate, champion) = (complete("new", &CANDIDATE), complete("old", &CHAMPION));
    let record = judge_seeds(&margin(0.0), from_ref(&candidate), from_ref(&champion));
    assert_eq!(record.verdict, Verdict::Inconclusive);
}

#[test]
fn seed_may_lack_a_few_examples_and_the_report_says_if_it_lacks_many() {
    let spec = gate([CheckSpec { min: Some(0.5), ..accuracy() }]);
    let few = results("new", &CANDIDATE, |example, seed| seed != 2 || example > 50);
    assert_says(&judge_seeds(&spec, &[few], &[]), "cover the examples and 3 seeds");

    let many = results("new", &CANDIDATE, |example, seed| seed != 2 || example > 500);
    assert_says(
        &judge_seeds(&spec, &[many], &[]),
        "does not cover the variation in the `seed` column",
    );
}

#[test]
fn repeats_of_one_champion_are_not_training_seeds() {
    let row =
        |i: usize| format!("e{:04},{},{}\n", i / 2, i % 2, u8::from(is_right(i / 2, i % 2, 83.0)));
    let champion =
        side("old", &format!("id,seed,correct\n{}", (0..2000).map(row).collect::<String>()));
    let record = judge_seeds(&margin(0.0), &models("candidate", &[88.0, 84.0, 86.0]), &[champion]);
    assert_says(&record, "The champion has one seed");
}

#[test]
fn one_champion_that_is_evaluated_under_every_seed_borrows_the_variance() {
    let results = |label: &str, percents: [f64; 3]| {
        let row = |i: usize| {
            format!("e{},{},{}\n", i / 3, i % 3, u8::from(is_right(i / 3, 0, percents[i % 3])))
        };
        side(label, &format!("id,seed,correct\n{}", (0..3000).map(row).collect::<String>()))
    };
    let record = judge_seeds(
        &margin(0.0),
        &[results("new", [90.0, 86.0, 88.0])],
        &[results("old", [83.0; 3])],
    );
    assert_eq!(record.verdict, Verdict::Inconclusive);
    assert_says(&record, "The champion has one seed");
}
