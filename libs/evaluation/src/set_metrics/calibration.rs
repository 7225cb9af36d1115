//! Expected calibration error: the mean absolute gap between confidence and outcome, over ten
//! right-closed bins of equal width.

use std::f64::consts::TAU;

use statrs::function::erf::erfc;

use super::rows::{Row, Rows, WeightedSum};
use super::{SetMetricError, SetScore, classes, unsuitable_error};

const BINS: usize = 10;

/// With one score column, compares that class's probability with how often the class is true. With
/// one column per class, compares the highest probability with how often its class is true.
pub(super) fn ece(rows: &Rows<'_>) -> Result<SetScore, SetMetricError> {
    let predictions = rows.predictions;
    classes::require_scores(predictions)?;
    let suggested_metric = "average_precision_macro";
    classes::require_single_label(predictions, "ece", suggested_metric)?;
    rows.refuse_error_rows("ece")?;
    rows.require_non_empty()?;
    require_probabilities(rows)?;

    // Returns the row's bin, and its outcome minus its confidence.
    let residual = |row: Row| {
        let scores = predictions.scores.iter().map(|(class, column)| (*class, column[row.index()]));
        let top =
            scores.reduce(|best @ (_, best_p), next @ (_, p)| if p > best_p { next } else { best });
        let (class, confidence) = top.unwrap_or_default();
        let bin = (1..BINS).filter(|&edge| confidence > edge as f64 / BINS as f64).count();
        (bin, f64::from(rows.truth(row) == [class]) - confidence)
    };
    let mut gaps = [WeightedSum::default(); BINS];
    for row in rows.iter() {
        let (bin, residual) = residual(row);
        gaps[bin].add_weighted(row, residual);
    }

    let total = rows.total_weight();
    let value = gaps.iter().map(|gap| gap.sum.abs()).sum::<f64>() / total.sum;
    // Each example's first-order effect on the value, from which its variance is estimated.
    let influence = rows.influence(|row| {
        let (bin, residual) = residual(row);
        (gaps[bin].sum.signum() * residual - value) / total.sum
    });
    let bias = gaps.iter().map(noise_bias).sum::<f64>() / total.sum;
    Ok(SetScore {
        value,
        influence,
        // How far one example of average weight can move the value.
        step_per_example: total.inverse_effective_size(),
        bias: bias.min(value),
        ratio_terms: None,
    })
}

/// Returns how much noise inflates a bin's absolute gap: E|X| - |μ| for X ~ N(μ, σ²). Noise also
/// makes the observed gap overstate |μ|, so 2σ is subtracted from it first.
fn noise_bias(gap: &WeightedSum) -> f64 {
    let sigma = gap.squares().sqrt();
    if sigma == 0.0 {
        return 0.0;
    }
    let z = (gap.sum.abs() / sigma - 2.0).max(0.0);
    let density = (-z * z / 2.0).exp() / TAU.sqrt();
    sigma * (2.0 * density - z * erfc(z / 2.0_f64.sqrt())).max(0.0)
}

fn require_probabilities(rows: &Rows<'_>) -> Result<(), SetMetricError> {
    let predictions = rows.predictions;
    let mut is_scored =
        vec![classes::sole_score_column(predictions).is_some(); predictions.classes.len()];
    for (class, column) in &predictions.scores {
        is_scored[*class as usize] = true;
        let mut scores = rows.iter().map(|row| column[row.index()]);
        if let Some(score) = scores.find(|score| !(0.0..=1.0).contains(score)) {
            return Err(unsuitable_error(format!(
                "`ece` needs probabilities between 0 and 1, but a score is {score:?}; apply a \
                 sigmoid or softmax to the scores"
            )));
        }
    }

    match rows.iter().flat_map(|row| rows.truth(row)).find(|&&class| !is_scored[class as usize]) {
        Some(&class) => Err(classes::no_scores_error(predictions, class as usize)),
        None => Ok(()),
    }
}
