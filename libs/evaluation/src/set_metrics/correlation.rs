//! Matthews correlation coefficient, for any number of classes. An error row (a row for which the
//! model gave no answer) counts as the most harmful prediction.

use super::confusion::{ClassCounts, Confusion, TopTwo};
use super::rows::Rows;
use super::{SetMetricError, SetScore, classes, undefined_error};

/// The number of classes among which the most harmful predictions for error rows are searched.
const SEARCHED_CLASSES: usize = 64;

/// Returns the covariance of truth and predictions over the root of the product of their variances.
///
/// In the covariance an error row predicts the largest class other than its own, which is the worst
/// case. While the covariance is positive, the worst case for the variance is another one: the
/// predictions that are spread most evenly. With two classes both are the opposite label. For a
/// negative covariance, see [`most_negative`].
pub(super) fn mcc(rows: &Rows<'_>) -> Result<SetScore, SetMetricError> {
    classes::require_labels(rows.predictions)?;
    let suggested_metric = "f1_macro";
    classes::require_single_label(rows.predictions, "mcc", suggested_metric)?;
    rows.require_non_empty()?;

    let confusion = Confusion::new(rows);
    let counts = &confusion.classes;
    let truth: Vec<f64> = counts.iter().map(|class| class.truth.sum).collect();
    let total = truth.iter().sum::<f64>();
    let truth_variance = variance(&truth);
    if truth_variance <= 0.0 {
        return Err(undefined_error("all examples have the same class"));
    }

    let (error_class, fallback_class) = most_negative(&confusion).unwrap_or_else(|| {
        let error_class = largest_except(&truth, None);
        (error_class, largest_except(&truth, Some(error_class)))
    });
    let error_prediction =
        |class: usize| if class == error_class { fallback_class } else { error_class };
    let mut predicted: Vec<f64> = counts.iter().map(|class| class.predicted.sum).collect();
    predicted[error_class] += counts[error_class].errors_of_other_classes;
    predicted[fallback_class] +=
        confusion.error_weight - counts[error_class].errors_of_other_classes;
    let hits: f64 = counts.iter().map(|class| class.hits).sum();
    let covariance = hits * total - truth.iter().zip(&predicted).map(|(t, p)| t * p).sum::<f64>();

    let spreads_errors = covariance > 0.0;
    let mut spread_predicted = predicted.clone();
    if spreads_errors {
        // With equal slopes, the error rows fill up the least predicted classes first.
        let slope_and_offset = |class: usize| (1.0, counts[class].predicted.sum);
        spread_predicted = confusion.worst_case_false_positives(slope_and_offset);
        spread_predicted
            .iter_mut()
            .zip(counts)
            .for_each(|(sum, class)| *sum += class.predicted.sum);
    }
    let predicted_variance = variance(&spread_predicted);

    // How much the coefficient changes if one typical example turns from right to wrong.
    let step = (0..counts.len())
        .filter(|&class| truth[class] > 0.0)
        .map(|class| {
            let typical_weight = counts[class].truth.typical_weight();
            // Constant predictions count as having the variance that one exception would give.
            let scale = (truth_variance * predicted_variance.max(typical_weight * total)).sqrt();
            typical_weight * (total - truth[class] + truth[error_prediction(class)]) / scale
        })
        .fold(0.0, f64::max)
        .min(2.0);
    if predicted_variance <= 0.0 {
        return Ok(SetScore {
            value: 0.0,
            influence: rows.zero_influence(),
            step_per_example: step,
            bias: 0.0,
            ratio_terms: None,
        });
    }

    let scale = (truth_variance * predicted_variance).sqrt();
    let value = covariance / scale;
    let smallest = TopTwo::of(spread_predicted.iter().map(|sum| -sum));
    // An example's influence is its weight times the coefficient's derivative by that weight.
    let influence = rows.influence(|row| {
        let true_class = rows.truth(row).first().map_or(error_class, |&class| class as usize);
        let predicted_class = rows
            .predicted(row)
            .first()
            .map_or(error_prediction(true_class), |&class| class as usize);
        let predicted_weight = if spreads_errors && rows.is_error(row) {
            -smallest.max_except(true_class)
        } else {
            spread_predicted[predicted_class]
        };
        let covariance_derivative = f64::from(true_class == predicted_class) * total + hits
            - truth[predicted_class]
            - predicted[true_class];
        let scale_derivative = (total - truth[true_class]) / truth_variance
            + (total - predicted_weight) / predicted_variance;
        covariance_derivative / scale - value * scale_derivative
    });
    Ok(SetScore {
        value: value.clamp(-1.0, 1.0),
        influence,
        step_per_example: step,
        bias: 0.0,
        ratio_terms: None,
    })
}

/// Returns the class that error rows predict, and the one that its own error rows predict, such that
/// the coefficient is lowest. Returns `None` if no choice makes it negative.
///
/// A negative coefficient is quasi-concave in the predicted counts, so its minimum has this form.
fn most_negative(confusion: &Confusion) -> Option<(usize, usize)> {
    if confusion.error_rows == 0 {
        return None;
    }

    let counts = &confusion.classes;
    let sum = |term: fn(&ClassCounts) -> f64| counts.iter().map(term).sum::<f64>();
    let total = sum(|class| class.truth.sum);
    let covariance =
        sum(|class| class.hits) * total - sum(|class| class.truth.sum * class.predicted.sum);
    let variance = total * total - sum(|class| class.predicted.sum * class.predicted.sum);
    let scaled_coefficient = |&(error_class, fallback_class): &(usize, usize)| {
        let (mut covariance, mut variance) = (covariance, variance);
        let errors_of_others = counts[error_class].errors_of_other_classes;
        for (class, extra) in [
            (error_class, errors_of_others),
            (fallback_class, confusion.error_weight - errors_of_others),
        ] {
            covariance -= extra * counts[class].truth.sum;
            variance -= extra * (2.0 * counts[class].predicted.sum + extra);
        }
        // Rounding must not give constant predictions a variance.
        if variance > 1e-12 * total * total { covariance / variance.sqrt() } else { 0.0 }
    };

    let size = |class: usize| counts[class].truth.sum + counts[class].predicted.sum;
    let mut largest_classes: Vec<usize> = (0..counts.len()).collect();
    largest_classes.sort_by(|&a, &b| size(b).total_cmp(&size(a)));
    largest_classes.truncate(SEARCHED_CLASSES);
    let pairs = largest_classes.iter().flat_map(|&error_class| {
        largest_classes.iter().map(move |&fallback_class| (error_class, fallback_class))
    });
    pairs
        .filter(|pair| pair.0 != pair.1 && scaled_coefficient(pair) < 0.0)
        .min_by(|a, b| scaled_coefficient(a).total_cmp(&scaled_coefficient(b)))
}

/// Returns the squared total minus the sum of squares, in a form that is exactly 0 for one class.
fn variance(sums: &[f64]) -> f64 {
    let total: f64 = sums.iter().sum();
    sums.iter().map(|sum| sum * (total - sum)).sum()
}

fn largest_except(sums: &[f64], except: Option<usize>) -> usize {
    let others = (0..sums.len()).filter(|&class| Some(class) != except);
    others.max_by(|&a, &b| sums[a].total_cmp(&sums[b])).unwrap_or(0)
}
