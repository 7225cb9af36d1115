//! Values against scikit-learn; see `tests/reference/generate_set_metrics.py`.

use super::{Case, assert_close, metric, reference_cases, score, score_all};

#[test]
fn values_agree_with_scikit_learn() {
    for case in reference_cases() {
        let predictions = case.predictions();
        let weighted = (&case.weighted_values, Some(case.weights.as_slice()));
        for (values, weights) in [(&case.values, None), weighted] {
            assert!(!values.is_empty());
            for (name, expected) in values {
                let what = format!("{}, {name}, weighted: {}", case.name, weights.is_some());
                let got = score_all(name, &predictions, weights).expect(&what);
                assert_close(got.value, *expected, 1e-9, &what);
            }
        }
    }
}

#[test]
fn the_scale_of_the_weights_does_not_matter() {
    for case in reference_cases() {
        for scale in [1e-200, 1e200] {
            let weights: Vec<f64> = case.weights.iter().map(|weight| weight * scale).collect();
            for (name, expected) in &case.weighted_values {
                let got = score_all(name, &case.predictions(), Some(&weights)).expect(name);
                assert_close(got.value, *expected, 1e-9, name);
            }
        }
    }
}

#[test]
fn an_example_outside_the_selection_counts_like_one_of_weight_zero() {
    for case in reference_cases() {
        let (predictions, all) = (case.predictions(), 0..case.weights.len());
        let examples: Vec<usize> = all.clone().filter(|example| example % 5 != 0).collect();
        let weights: Vec<f64> = all.map(|example| f64::from(example % 5 != 0)).collect();
        for name in case.values.keys() {
            let selected = score(&metric(name), &predictions, &examples, None).expect(name);
            let mut weighted = score_all(name, &predictions, Some(&weights)).expect(name);
            weighted.influence = examples.iter().map(|&kept| weighted.influence[kept]).collect();
            assert_eq!(selected, weighted, "{}, {name}", case.name);
        }
    }
}

#[test]
fn the_rows_of_an_example_share_its_weight() {
    for case in reference_cases() {
        let (mut grouped, rows) = (case.predictions(), case.weights.len());
        grouped.example_starts.drain(1..4);
        let weights: Vec<f64> = (0..rows).map(|row| if row < 4 { 0.25 } else { 1.0 }).collect();
        for name in case.values.keys() {
            let got = score_all(name, &grouped, None).expect(name);
            let expected = score_all(name, &case.predictions(), Some(&weights)).expect(name);
            assert_close(got.value, expected.value, 1e-12, name);
            assert_close(got.influence[0], expected.influence[..4].iter().sum(), 1e-12, name);
        }
    }
}

#[test]
fn a_model_that_predicts_one_class_scores_zero() {
    for name in ["f1", "precision", "recall", "mcc"] {
        let score = Case::of("0001", "0000").score(name).expect(name);
        assert_eq!(score.value, 0.0, "{name}");
        assert!(score.step_per_example > 0.0, "{name}");
    }
}

#[test]
fn scores_need_not_be_probabilities_to_be_ranked() {
    let case = Case::scored("00101", &[f64::NEG_INFINITY, -0.0, 0.0, -7.5, f64::INFINITY]);
    assert_close(case.value("roc_auc"), 5.5 / 6.0, 1e-12, "roc_auc");
    assert_close(case.value("average_precision"), 5.0 / 6.0, 1e-12, "average_precision");
}
