//! Matthews correlation coefficient, for any number of classes.

use super::confusion::{ClassCounts, Confusion, Largest};
use super::rows::Rows;
use super::{SetMetricError, SetScore, classes, undefined};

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
    classes::require_single_label(rows.predictions, "mcc", "f1_macro")?;
    rows.require_any()?;
    let confusion = Confusion::new(rows);
    let counts = &confusion.classes;
    let truth: Vec<f64> = counts.iter().map(|class| class.truth.sum).collect();
    let (total, truth_variance) = (truth.iter().sum::<f64>(), variance(&truth));
    if truth_variance <= 0.0 {
        return Err(undefined("all examples have the same class"));
    }

    let (first, second) = most_negative(&confusion).unwrap_or_else(|| {
        let first = largest_except(&truth, None);
        (first, largest_except(&truth, Some(first)))
    });
    let rival = |class: usize| if class == first { second } else { first };
    let mut predicted: Vec<f64> = counts.iter().map(|class| class.predicted.sum).collect();
    predicted[first] += counts[first].other_errors;
    predicted[second] += confusion.error_weight - counts[first].other_errors;
    let hits: f64 = counts.iter().map(|class| class.hits).sum();
    let covariance = hits * total - truth.iter().zip(&predicted).map(|(t, p)| t * p).sum::<f64>();

    let is_spread = covariance > 0.0;
    let mut spread = predicted.clone();
    if is_spread {
        spread = confusion.spread_errors(|class| (1.0, counts[class].predicted.sum));
        spread.iter_mut().zip(counts).for_each(|(sum, class)| *sum += class.predicted.sum);
    }
    let predicted_variance = variance(&spread);

    let step = (0..counts.len())
        .filter(|&class| truth[class] > 0.0)
        .map(|class| {
            let unit = counts[class].truth.unit();
            // Constant predictions count as having the variance that one exception would give.
            let scale = (truth_variance * predicted_variance.max(unit * total)).sqrt();
            unit * (total - truth[class] + truth[rival(class)]) / scale
        })
        .fold(0.0, f64::max)
        .min(2.0);
    if predicted_variance <= 0.0 {
        return Ok(SetScore { value: 0.0, influence: rows.no_influence(), step, bias: 0.0 });
    }

    let scale = (truth_variance * predicted_variance).sqrt();
    let value = covariance / scale;
    let smallest = Largest::of(spread.iter().map(|sum| -sum));
    let influence = rows.influence(|row| {
        let own = rows.truth(row).first().map_or(first, |&class| class as usize);
        let guess = rows.predicted(row).first().map_or(rival(own), |&class| class as usize);
        let guessed =
            if is_spread && rows.is_error(row) { -smallest.except(own) } else { spread[guess] };
        let by_covariance = f64::from(own == guess) * total + hits - truth[guess] - predicted[own];
        let by_scale =
            (total - truth[own]) / truth_variance + (total - guessed) / predicted_variance;
        by_covariance / scale - value * by_scale
    });
    Ok(SetScore { value: value.clamp(-1.0, 1.0), influence, step, bias: 0.0 })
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
    let covariance = sum(|class| class.hits) * total - sum(|c| c.truth.sum * c.predicted.sum);
    let variance = total * total - sum(|class| class.predicted.sum * class.predicted.sum);
    let scaled = |&(first, second): &(usize, usize)| {
        let (mut covariance, mut variance) = (covariance, variance);
        let most = counts[first].other_errors;
        for (class, extra) in [(first, most), (second, confusion.error_weight - most)] {
            covariance -= extra * counts[class].truth.sum;
            variance -= extra * (2.0 * counts[class].predicted.sum + extra);
        }
        // Rounding must not give constant predictions a variance.
        if variance > 1e-12 * total * total { covariance / variance.sqrt() } else { 0.0 }
    };

    let size = |class: usize| counts[class].truth.sum + counts[class].predicted.sum;
    let mut largest: Vec<usize> = (0..counts.len()).collect();
    largest.sort_by(|&a, &b| size(b).total_cmp(&size(a)));
    largest.truncate(SEARCHED_CLASSES);
    let pairs =
        largest.iter().flat_map(|&first| largest.iter().map(move |&second| (first, second)));
    pairs
        .filter(|pair| pair.0 != pair.1 && scaled(pair) < 0.0)
        .min_by(|a, b| scaled(a).total_cmp(&scaled(b)))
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
