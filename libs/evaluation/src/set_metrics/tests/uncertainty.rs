//! The influences, steps and biases, from which the gate computes intervals.

use super::{Case, Random, assert_close, reference_cases, score_all};

/// Compares every seventh influence, and those of the error rows, with a central difference.
fn assert_influences_are_derivatives(case: &Case, name: &str) {
    const CHANGE: f64 = 1e-6;
    let predictions = case.predictions();
    let what = format!("{}, {name}, error rows {:?}", case.name, case.error_rows);
    let influence = score_all(name, &predictions, Some(&case.weights)).expect(&what).influence;
    assert_close(influence.iter().sum(), 0.0, 1e-9, &what);
    for example in (0..influence.len()).step_by(7).chain(case.error_rows.iter().copied()) {
        let value = |factor: f64| {
            let mut weights = case.weights.clone();
            weights[example] *= factor;
            score_all(name, &predictions, Some(&weights)).expect(&what).value
        };
        let expected = (value(1.0 + CHANGE) - value(1.0 - CHANGE)) / (2.0 * CHANGE);
        assert_close(influence[example], expected, 1e-7, &format!("{what}, example {example}"));
    }
}

#[test]
fn influences_are_derivatives_by_the_weights() {
    for case in reference_cases() {
        case.values.keys().for_each(|name| assert_influences_are_derivatives(&case, name));
    }
}

#[test]
fn influences_are_derivatives_with_error_rows() {
    for mut case in reference_cases().into_iter().filter(|case| case.numbers.is_none()) {
        for error_rows in [vec![3], (1..60).step_by(6).collect()] {
            case.error_rows = error_rows;
            for name in case.values.keys().filter(|name| *name != "ece") {
                assert_influences_are_derivatives(&case, name);
            }
        }
    }
}

#[test]
fn auc_influences_are_delong_placement_values() {
    let case = &reference_cases()[1];
    let (scores, auc) = (&case.scores[0].1, case.score("roc_auc").expect("a value"));
    let rows = scores.len();
    for row in 0..rows {
        let sign = if case.truth[row] == [1] { 1.0 } else { -1.0 };
        let wins: Vec<f64> = (0..rows)
            .filter(|&other| case.truth[other] != case.truth[row])
            .map(|other| sign * (scores[row] - scores[other]))
            .map(|lead| if lead == 0.0 { 0.5 } else { f64::from(lead > 0.0) })
            .collect();
        let placement = wins.iter().sum::<f64>() / wins.len() as f64;
        let expected = (placement - auc.value) / (rows - wins.len()) as f64;
        assert_close(auc.influence[row], expected, 1e-12, "placement");
    }
}

#[test]
fn the_step_of_a_perfect_model_is_about_the_cost_of_its_worst_mistake() {
    let names = ["f1:1", "precision:1", "recall:1", "balanced_accuracy", "mcc"];
    let averages = ["f1_macro", "f1_micro", "f1_weighted", "precision_macro", "recall_weighted"];
    let truth = ["0".repeat(200), "1".repeat(40), "2".repeat(100)].concat();
    let perfect = Case::of(&truth, &truth);
    for name in names.into_iter().chain(averages) {
        let score = perfect.score(name).expect(name);
        assert!(score.influence.iter().all(|influence| influence.abs() < 1e-12), "{name}");
        let mut worst = 0.0_f64;
        for (row, class) in [(0, 1), (0, 2), (200, 0), (200, 2), (240, 0), (240, 1)] {
            let mut mistaken = perfect.clone();
            mistaken.predicted[row] = vec![class];
            worst = worst.max(score.value - mistaken.value(name));
        }
        assert!(
            (0.95..1.5).contains(&(score.step_per_example / worst)),
            "{name}: {} {worst}",
            score.step_per_example
        );
    }
}

#[test]
fn the_step_of_a_ranking_follows_from_the_rare_class() {
    let case = Case::scored("0000000011", &[0.1, 0.1, 0.2, 0.2, 0.3, 0.3, 0.4, 0.4, 0.8, 0.9]);
    for name in ["roc_auc", "average_precision"] {
        let score = case.score(name).expect(name);
        assert_eq!((score.value, score.step_per_example, score.bias), (1.0, 0.5, 0.0), "{name}");
    }
}

/// Returns the mean ECE and bias of a model whose probabilities are too high by `gap`.
fn mean_ece_and_bias(rows: usize, gap: f64) -> (f64, f64) {
    const SAMPLES: u32 = 100;
    let (mut random, mut value, mut bias) = (Random::new(1), 0.0, 0.0);
    for _ in 0..SAMPLES {
        let scores: Vec<f64> = (0..rows).map(|_| gap + (1.0 - gap) * random.uniform()).collect();
        let outcome = |score: &f64| if random.chance(score - gap) { '1' } else { '0' };
        let truth: String = scores.iter().map(outcome).collect();
        let score = Case::scored(&truth, &scores).score("ece").expect("a value");
        (value, bias) = (value + score.value, bias + score.bias);
    }
    (value / f64::from(SAMPLES), bias / f64::from(SAMPLES))
}

#[test]
fn the_bias_accounts_for_the_ece_of_a_calibrated_model() {
    for rows in [50, 500] {
        let (value, bias) = mean_ece_and_bias(rows, 0.0);
        assert!((0.75 * value..=value).contains(&bias), "{rows} rows: {value} {bias}");
    }
}

#[test]
fn the_bias_vanishes_for_a_clearly_miscalibrated_model() {
    let (value, bias) = mean_ece_and_bias(1000, 0.3);
    assert!((value - 0.3).abs() < 0.01 && bias < 0.003, "{value} {bias}");
}
