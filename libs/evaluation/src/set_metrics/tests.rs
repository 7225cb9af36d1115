//! Tests of the set metrics, and the predictions that they share.

mod error_rows;
mod inputs;
mod reference;
mod uncertainty;

use std::collections::BTreeMap;

use runyard_types::SetMetric;
use serde::Deserialize;

use super::{SetMetricError, SetScore, score};
use crate::results::{Labels, Predictions};
use crate::stats::test_random::Random;

/// One model's results with one row per example, and scikit-learn's values for them.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Case {
    name: String,
    classes: Vec<String>,
    multi_label: bool,
    truth: Vec<Vec<u32>>,
    predicted: Vec<Vec<u32>>,
    scores: Vec<(u32, Vec<f64>)>,
    numbers: Option<(Vec<f64>, Vec<f64>)>,
    error_rows: Vec<usize>,
    weights: Vec<f64>,
    values: BTreeMap<String, f64>,
    weighted_values: BTreeMap<String, f64>,
}

impl Case {
    /// Returns a case with one character per row, which is a class's index and its name.
    fn of(truth: &str, predicted: &str) -> Self {
        let rows = |text: &str| text.bytes().map(|digit| vec![u32::from(digit - b'0')]).collect();
        let last = truth.chars().chain(predicted.chars()).fold('1', char::max);
        let classes = ('0'..=last).map(String::from).collect();
        Self { classes, truth: rows(truth), predicted: rows(predicted), ..Self::default() }
    }

    /// Returns a case with scores for the class 1.
    fn scored(truth: &str, scores: &[f64]) -> Self {
        Self { scores: vec![(1, scores.to_vec())], ..Self::of(truth, "") }
    }

    fn numeric(truth: &[f64], predicted: &[f64]) -> Self {
        Self { numbers: Some((truth.to_vec(), predicted.to_vec())), ..Self::default() }
    }

    fn predictions(&self) -> Predictions {
        let count = self.numbers.as_ref().map_or(self.truth.len(), |(truth, _)| truth.len());
        let labels = |rows: &[Vec<u32>]| {
            let mut labels = Labels::default();
            rows.iter().for_each(|row| labels.push(Some(row)));
            (!rows.is_empty()).then_some(labels)
        };
        Predictions {
            example_starts: (0..=count as u32).collect(),
            is_error_row: (0..count).map(|row| self.error_rows.contains(&row)).collect(),
            classes: self.classes.clone(),
            multi_label: self.multi_label,
            truth: labels(&self.truth),
            predicted: labels(&self.predicted),
            scores: self.scores.clone(),
            no_scores_reason: None,
            numeric_columns: self.numbers.clone(),
        }
    }

    fn score(&self, name: &str) -> Result<SetScore, SetMetricError> {
        score_all(name, &self.predictions(), None)
    }

    #[track_caller]
    fn value(&self, name: &str) -> f64 {
        self.score(name).expect("a value").value
    }
}

fn reference_cases() -> Vec<Case> {
    #[derive(Deserialize)]
    struct File {
        cases: Vec<Case>,
    }
    let text = include_str!("../../tests/reference/set_metrics.json");
    serde_json::from_str::<File>(text).expect("json").cases
}

fn metric(name: &str) -> SetMetric {
    SetMetric::parse(name).expect("a set metric")
}

fn score_all(
    name: &str,
    predictions: &Predictions,
    weights: Option<&[f64]>,
) -> Result<SetScore, SetMetricError> {
    let examples: Vec<usize> = (0..predictions.example_starts.len() - 1).collect();
    score(&metric(name), predictions, &examples, weights)
}

#[track_caller]
fn assert_close(got: f64, expected: f64, tolerance: f64, what: &str) {
    let error = (got - expected).abs();
    assert!(error <= tolerance * expected.abs().max(1.0), "{what}: {got}, not {expected}");
}

#[test]
fn every_named_metric_is_computed_within_its_range_and_in_its_direction() {
    use runyard_types::{Average, MetricInput};

    for metric in SetMetric::with_names(&Average::Binary) {
        let traits = metric.traits();
        assert!(
            traits
                .names
                .iter()
                .all(|name| SetMetric::parse(name).is_some_and(|it| it.traits() == traits))
        );
        let cases = match traits.input {
            MetricInput::Classes => ["0011", "1100"].map(|it| Case::of("0011", it)),
            MetricInput::Scores => {
                [[0.0, 0.0, 1.0, 1.0], [1.0, 1.0, 0.0, 0.0]].map(|it| Case::scored("0011", &it))
            }
            MetricInput::Numbers | MetricInput::Columns => {
                [[0.0, 1.0, 2.0, 3.0], [3.0, 2.0, 1.0, 0.0]]
                    .map(|it| Case::numeric(&[0.0, 1.0, 2.0, 3.0], &it))
            }
        };
        let [perfect, reversed] = cases.map(|case| {
            let scored = score(&metric, &case.predictions(), &[0, 1, 2, 3], None);
            scored.unwrap_or_else(|error| panic!("{metric:?}: {error:?}")).value
        });

        let [least, greatest] = traits.range;
        let best = if traits.lower_is_better == Some(true) { least } else { greatest };
        assert!((perfect - best).abs() < 1e-9, "{metric:?}: {perfect}");
        assert!(
            reversed != perfect && (least..=greatest).contains(&reversed),
            "{metric:?}: {reversed}"
        );
    }
}
