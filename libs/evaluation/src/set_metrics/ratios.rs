//! Precision, recall, F1 and balanced accuracy. Each divides a class's hits (true positives) by a
//! mix of its true and predicted rows.
//!
//! For its interval, a score also has each example's `influence` on it, and the step by which one
//! changed example moves it.

use runyard_types::Average;

use super::confusion::{ClassCounts, Confusion, TopTwo};
use super::rows::{Row, Rows, WeightedSum};
use super::{SetMetricError, SetScore, classes, undefined_error};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ratio {
    Precision,
    Recall,
    F1,
}

impl Ratio {
    fn name(self) -> &'static str {
        match self {
            Self::Precision => "precision",
            Self::Recall => "recall",
            Self::F1 => "f1",
        }
    }

    /// Returns the denominator for these weights of true and predicted rows.
    fn denominator(self, truth: f64, predicted: f64) -> f64 {
        match self {
            Self::Precision => predicted,
            Self::Recall => truth,
            Self::F1 => (truth + predicted) / 2.0,
        }
    }

    /// Returns the reciprocal of the effective number of examples in the denominator; 1 for none.
    fn step(self, truth: &WeightedSum, predicted: &WeightedSum) -> f64 {
        let size = self.denominator(truth.sum, predicted.sum);
        let squares = self.denominator(truth.squares(), predicted.squares());
        if size > 0.0 { (squares / size / size).min(1.0) } else { 1.0 }
    }
}

/// Divides like scikit-learn with `zero_division=0`.
fn divide(numerator: f64, denominator: f64) -> f64 {
    if denominator > 0.0 { numerator / denominator } else { 0.0 }
}

pub(super) fn score(
    ratio: Ratio,
    average: &Average,
    rows: &Rows<'_>,
) -> Result<SetScore, SetMetricError> {
    classes::require_labels(rows.predictions)?;
    let selected = classes::selected_class(rows.predictions, ratio.name(), average)?;
    rows.require_non_empty()?;

    let confusion = Confusion::new(rows);
    let counts = &confusion.classes;
    if let Some(class) = selected {
        if counts[class].truth.sum == 0.0 {
            return Err(classes::no_positives_error(rows.predictions, class));
        }
        let shares: Vec<f64> = (0..counts.len()).map(|other| f64::from(other == class)).collect();
        let (mut score, _) = mean(ratio, &shares, &confusion, rows);
        if ratio == Ratio::F1 {
            // A lost hit also leaves the denominator. In an average it enters another class's.
            score.step_per_example *= 1.0 - score.value / 2.0;
        }
        return Ok(score);
    }

    let support: f64 = counts.iter().map(|class| class.truth.sum).sum();
    if support == 0.0 {
        return Err(undefined_error("no example has a true label"));
    }

    Ok(match average {
        Average::Micro => pooled(ratio, rows),
        Average::Weighted => {
            let shares: Vec<f64> = counts.iter().map(|class| class.truth.sum / support).collect();
            let (mut score, ratios) = mean(ratio, &shares, &confusion, rows);
            // The classes' shares depend on the weights too.
            let value = score.value;
            rows.add_influence(&mut score.influence, |row| {
                rows.truth(row)
                    .iter()
                    .map(|&class| (ratios[class as usize] - value) / support)
                    .sum()
            });
            score
        }
        _ => {
            let (score, _) = mean(ratio, &macro_shares(&confusion, rows), &confusion, rows);
            score
        }
    })
}

pub(super) fn balanced_accuracy(rows: &Rows<'_>) -> Result<SetScore, SetMetricError> {
    classes::require_labels(rows.predictions)?;
    let suggested_metric = "recall_macro";
    classes::require_single_label(rows.predictions, "balanced_accuracy", suggested_metric)?;
    rows.require_non_empty()?;

    let confusion = Confusion::new(rows);
    let occurs = || confusion.classes.iter().map(|class| f64::from(class.truth.sum > 0.0));
    let count: f64 = occurs().sum();
    let shares: Vec<f64> = occurs().map(|occurs| occurs / count).collect();
    let (score, _) = mean(Ratio::Recall, &shares, &confusion, rows);
    Ok(score)
}

/// Returns equal shares for the classes that occur in the truth or the predictions. An absent class
/// that an error row could have predicted counts too, with a ratio of 0. So does every
/// absent class of multi-label rows, as a column of zeros does in scikit-learn.
fn macro_shares(confusion: &Confusion, rows: &Rows<'_>) -> Vec<f64> {
    let occurs = |class: &ClassCounts| class.truth.sum > 0.0 || class.predicted.sum > 0.0;
    let present = confusion.classes.iter().filter(|class| occurs(class)).count();
    let count = if rows.predictions.multi_label {
        confusion.classes.len()
    } else {
        confusion.classes.len().min(present + confusion.error_rows)
    };
    confusion.classes.iter().map(|class| f64::from(occurs(class)) / count as f64).collect()
}

/// Returns the sum of the classes' ratios times their fixed `shares`, and the ratios.
fn mean(
    ratio: Ratio,
    shares: &[f64],
    confusion: &Confusion,
    rows: &Rows<'_>,
) -> (SetScore, Vec<f64>) {
    let counts = &confusion.classes;
    let multi_label = rows.predictions.multi_label;
    let (per_truth, per_prediction) = (ratio.denominator(1.0, 0.0), ratio.denominator(0.0, 1.0));
    // An error row has no prediction, so it counts as a false positive where that costs most.
    let false_positives = if multi_label || ratio == Ratio::Recall {
        counts.iter().map(|class| class.errors_of_other_classes).collect()
    } else {
        confusion.worst_case_false_positives(|class| {
            let ClassCounts { truth, predicted, hits, .. } = counts[class];
            (
                (shares[class] * hits).sqrt(),
                ratio.denominator(truth.sum, predicted.sum) / per_prediction,
            )
        })
    };

    let (mut value, mut step) = (0.0, 0.0_f64);
    // For each class: its ratio, what a hit adds to the value, and what a larger denominator costs.
    let (mut ratios, mut gains, mut costs) = (Vec::new(), Vec::new(), Vec::new());
    for ((class, share), added_false_positives) in counts.iter().zip(shares).zip(false_positives) {
        let size = ratio.denominator(class.truth.sum, class.predicted.sum + added_false_positives);
        let class_ratio = divide(class.hits, size);
        value += share * class_ratio;
        step = step.max(share * ratio.step(&class.truth, &class.predicted));
        ratios.push(class_ratio);
        gains.push(divide(*share, size));
        costs.push(divide(share * class_ratio, size));
    }

    let total_cost = costs.iter().sum::<f64>();
    let largest = TopTwo::of(costs.iter().copied());
    let cost = |classes: &[u32]| classes.iter().map(|&class| costs[class as usize]).sum::<f64>();
    let influence = rows.influence(|row| {
        let truth = rows.truth(row);
        let predicted_cost = match truth {
            _ if !rows.is_error(row) => cost(rows.predicted(row)),
            [class] if !multi_label => largest.max_except(*class as usize),
            _ => total_cost - cost(truth),
        };
        let gain: f64 = hits(rows, row).map(|class| gains[class]).sum();
        gain - per_truth * cost(truth) - per_prediction * predicted_cost
    });
    (
        SetScore {
            value: value.min(1.0),
            influence,
            step_per_example: step,
            bias: 0.0,
            ratio_terms: None,
        },
        ratios,
    )
}

/// Returns the ratio of the pooled counts of all classes.
fn pooled(ratio: Ratio, rows: &Rows<'_>) -> SetScore {
    let counts = |row: Row| {
        let truth = rows.truth(row).len();
        let predicted = if !rows.is_error(row) {
            rows.predicted(row).len()
        } else if rows.predictions.multi_label {
            rows.predictions.classes.len() - truth
        } else {
            1
        };
        (hits(rows, row).count() as f64, truth as f64, predicted as f64)
    };

    let mut total_hits = 0.0;
    let mut total_truth = WeightedSum::default();
    let mut total_predicted = WeightedSum::default();
    for row in rows.iter() {
        let (hits, truth, predicted) = counts(row);
        total_hits += row.weight * hits;
        total_truth.add_weighted(row, truth);
        total_predicted.add_weighted(row, predicted);
    }

    let size = ratio.denominator(total_truth.sum, total_predicted.sum);
    let value = divide(total_hits, size);
    let influence = rows.influence(|row| {
        let (hits, truth, predicted) = counts(row);
        divide(hits - value * ratio.denominator(truth, predicted), size)
    });
    SetScore {
        value,
        influence,
        step_per_example: ratio.step(&total_truth, &total_predicted),
        bias: 0.0,
        ratio_terms: None,
    }
}

/// Returns the classes that the row has and predicts.
fn hits(rows: &Rows<'_>, row: Row) -> impl Iterator<Item = usize> {
    let (truth, predicted) = (rows.truth(row), rows.predicted(row));
    let is_true = move |class: &&u32| truth.binary_search(class).is_ok();
    predicted.iter().filter(is_true).map(|&class| class as usize)
}
