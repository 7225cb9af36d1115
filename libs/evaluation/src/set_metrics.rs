//! Metrics that are computed over a whole set of predictions, such as F1 and ROC AUC.
//!
//! An *error row* is one in which the evaluation reported an error instead of an answer.

mod calibration;
mod classes;
mod confusion;
mod correlation;
mod ranking;
mod ratios;
mod regression;
mod rows;
mod sums;
#[cfg(test)]
mod tests;

use runyard_types::{Average, MetricInput, SetMetric};

use self::ranking::Curve;
use self::ratios::Ratio;
use self::rows::Rows;
pub(crate) use self::sums::{RatioTerms, ratio_of_sums};
use crate::results::Predictions;

/// A metric's value and its sensitivity to each example, from which intervals are computed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SetScore {
    /// The value, equal to scikit-learn's.
    pub(crate) value: f64,
    /// Each example's influence: its weight times the derivative of the value by that weight. The
    /// influences sum to 0, and the sum of their squares estimates the value's variance.
    pub(crate) influence: Vec<f64>,
    /// For a bounded metric, how much one example of average weight changes the value if its
    /// prediction turns from right to wrong, to first order. 0 for RMSE and R².
    pub(crate) step_per_example: f64,
    /// How far the value's expectation may lie above the true value. 0 except for ECE.
    pub(crate) bias: f64,
    /// `None` except for a ratio of sums.
    pub(crate) ratio_terms: Option<Box<RatioTerms>>,
}

/// The reason a metric has no value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SetMetricError {
    /// The results lack what the metric needs. The message has the remedy.
    Unsuitable(String),
    /// The metric is undefined for these examples, such as an AUC with one class.
    Undefined(String),
}

/// Returns whether the example has rows, and all that `metric` needs in each of them. An error row
/// needs only its ground truth. A column that is absent altogether is left for [`score`] to report.
#[inline(always)]
pub(crate) fn has_all_inputs(
    metric: &SetMetric,
    predictions: &Predictions,
    example: usize,
) -> bool {
    let Predictions { is_error_row, truth, predicted, scores, numeric_columns: numbers, .. } =
        predictions;
    if example + 1 >= predictions.example_starts.len() {
        return false;
    }

    let has_truth = |row| truth.as_ref().is_none_or(|labels| labels.get(row).is_some());
    let is_scored = |row: usize, class_scores: Option<&[f64]>| match class_scores {
        Some(column) => !column[row].is_nan(),
        None => scores.iter().all(|(_, column)| !column[row].is_nan()),
    };
    let input = metric.traits().input;
    let is_row_complete = |row: usize| match metric {
        _ if input == MetricInput::Numbers => numbers.as_ref().is_none_or(|(truth, predicted)| {
            !truth[row].is_nan() && (is_error_row[row] || !predicted[row].is_nan())
        }),
        _ if !has_truth(row) => false,
        _ if is_error_row[row] => true,
        SetMetric::RocAuc(Average::Class(name))
        | SetMetric::AveragePrecision(Average::Class(name)) => {
            is_scored(row, classes::scores_of(predictions, name))
        }
        _ if input == MetricInput::Scores => is_scored(row, None),
        _ => predicted.as_ref().is_none_or(|labels| labels.get(row).is_some()),
    };

    let mut rows = predictions.rows_of(example);
    !rows.is_empty() && rows.all(is_row_complete)
}

/// Computes `metric` over `examples`. `weights` and the influences are parallel to `examples`. An
/// example of weight 0 counts as absent. Without examples the result is `Unsuitable` if the columns
/// do not fit the metric, and `Undefined` otherwise.
pub(crate) fn score(
    metric: &SetMetric,
    predictions: &Predictions,
    examples: &[usize],
    weights: Option<&[f64]>,
) -> Result<SetScore, SetMetricError> {
    if !examples.iter().all(|&example| has_all_inputs(metric, predictions, example)) {
        // The absence of a whole column is the more useful message. Scoring no examples checks only
        // the columns.
        return Err(match score(metric, predictions, &[], None) {
            Err(unsuitable @ SetMetricError::Unsuitable(_)) => unsuitable,
            _ => {
                unsuitable_error("some examples lack a ground truth or a prediction; fill them in")
            }
        });
    }

    let rows = Rows::new(predictions, examples, weights);
    let score = match metric {
        SetMetric::F1(average) => ratios::score(Ratio::F1, average, &rows),
        SetMetric::Precision(average) => ratios::score(Ratio::Precision, average, &rows),
        SetMetric::Recall(average) => ratios::score(Ratio::Recall, average, &rows),
        SetMetric::BalancedAccuracy => ratios::balanced_accuracy(&rows),
        SetMetric::Mcc => correlation::mcc(&rows),
        SetMetric::RocAuc(average) => ranking::score(Curve::Roc, average, &rows),
        SetMetric::AveragePrecision(average) => {
            ranking::score(Curve::PrecisionRecall, average, &rows)
        }
        SetMetric::Ece => calibration::ece(&rows),
        SetMetric::Rmse => regression::rmse(&rows),
        SetMetric::R2 => regression::r2(&rows),
        // The enum is public and may grow, so a test checks that each metric with a name has an arm.
        _ => Err(unsuitable_error("this metric cannot be computed; write it as a results column")),
    }?;
    require_finite(score)
}

fn require_finite(score: SetScore) -> Result<SetScore, SetMetricError> {
    let figures = [score.value, score.step_per_example, score.bias];
    if !figures.iter().chain(&score.influence).all(|figure| figure.is_finite()) {
        return Err(undefined_error("some values or weights are infinite, or too large to square"));
    }
    Ok(score)
}

/// Returns whether `metric` is a precision or an F1, and all rows have the same true class. No
/// prediction of that class can then be wrong, so the model that predicts it most often wins.
pub(crate) fn lacks_second_class(metric: &SetMetric, predictions: &Predictions) -> bool {
    let (SetMetric::F1(average) | SetMetric::Precision(average)) = metric else { return false };
    let Some(truth) = &predictions.truth else { return false };
    let mut labels = (0..predictions.is_error_row.len()).filter_map(|row| truth.get(row));

    // With one label per row, the micro average is the accuracy.
    *average != Average::Micro
        && !predictions.multi_label
        && labels.next().is_some_and(|first| labels.all(|label| label == first))
}

/// Returns the names of the set metrics that are worth showing for these predictions. One of them
/// may still be undefined, as an AUC is with one class.
pub(crate) fn applicable_names(predictions: &Predictions) -> Vec<&'static str> {
    /// With more classes than this and few rows in each, the labels are free text or numbers.
    const FEW_CLASSES: usize = 20;

    let Predictions { classes, is_error_row, multi_label, scores, .. } = predictions;
    let is_binary = classes::is_binary(predictions);
    let has_errors = is_error_row.contains(&true);

    let mut names = Vec::new();
    if is_binary {
        names.extend(["f1", "precision", "recall", "balanced_accuracy", "mcc"]);
        names.extend(["roc_auc", "average_precision"]);
    } else if *multi_label {
        names.extend(["f1_macro", "f1_micro", "precision_micro", "recall_micro"]);
        names.extend(["roc_auc_macro", "average_precision_macro"]);
    } else if classes.len() <= FEW_CLASSES.max(is_error_row.len() / 2) {
        names.extend(["f1_macro", "precision_macro", "recall_macro", "balanced_accuracy", "mcc"]);
        names.extend(["roc_auc_ovr", "average_precision_macro"]);
    }

    let mut all_scores = scores.iter().flat_map(|(_, column)| column);
    if !has_errors && all_scores.all(|score| score.is_nan() || (0.0..=1.0).contains(score)) {
        names.push("ece");
    }
    if !has_errors && (!is_binary || predictions.predicted.is_none()) {
        names.extend(["rmse", "r2"]);
    }

    // Scoring no examples checks only that the columns suit the metric.
    names.retain(|name| {
        SetMetric::parse(name).is_some_and(|metric| {
            !matches!(score(&metric, predictions, &[], None), Err(SetMetricError::Unsuitable(_)))
        })
    });
    names
}

fn unsuitable_error(message: impl Into<String>) -> SetMetricError {
    SetMetricError::Unsuitable(message.into())
}

fn undefined_error(message: impl Into<String>) -> SetMetricError {
    SetMetricError::Undefined(message.into())
}
