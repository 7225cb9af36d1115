//! The ratio of two columns' sums, such as a corpus's word error rate or the cost per token.

use super::{SetMetricError, SetScore, require_finite, undefined_error, unsuitable_error};

/// An example counts as at least this share of the mean size, because the ratio of a tiny one, such
/// as a day without sales, says nothing about the others. The value was chosen by simulation.
const RELATIVE_SIZE_MIN: f64 = 0.25;

/// What is needed to pair the examples of two ratios.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RatioTerms {
    pub(crate) numerators: Vec<f64>,
    /// Each example's share of the denominator.
    shares: Vec<f64>,
    /// How far one more count moves the ratio; 0 unless all numerators are whole numbers.
    pub(crate) count_step: f64,
}

/// Computes the ratio over `examples`, which index both columns. `weights` is parallel to them.
pub(crate) fn ratio_of_sums(
    [numerators, denominators]: [&[f64]; 2],
    examples: &[usize],
    weights: Option<&[f64]>,
) -> Result<SetScore, SetMetricError> {
    let terms = || {
        examples.iter().enumerate().map(|(position, &example)| {
            let weight = weights.map_or(1.0, |weights| weights[position]);
            (weight, numerators[example], denominators[example])
        })
    };
    if terms().any(|(_, _, denominator)| denominator < 0.0) {
        return Err(unsuitable_error(
            "the ratio's second column has negative values; divide by an amount, such as a count",
        ));
    }
    let total: f64 = terms().map(|(weight, _, denominator)| weight * denominator).sum();
    if total == 0.0 {
        return Err(undefined_error("the ratio's second column sums to 0"));
    }

    let value = terms().map(|(weight, numerator, _)| weight * numerator).sum::<f64>() / total;
    let influence: Vec<f64> = terms()
        .map(|(weight, numerator, denominator)| weight * (numerator - value * denominator) / total)
        .collect();

    // Errors are often rare, so the interval allows for unseen examples: one may weigh as much as
    // those that make up the variance, and changes a count by at least 1.
    let moment = |power| influence.iter().map(|part| part.abs().powi(power)).sum::<f64>();
    let count_step = if terms().all(|(_, numerator, _)| numerator.fract() == 0.0) {
        let mean_weight = terms().map(|(weight, ..)| weight).sum::<f64>() / examples.len() as f64;
        mean_weight / total
    } else {
        0.0
    };
    let step_per_example = (moment(3) / moment(2).max(f64::MIN_POSITIVE)).max(count_step);

    let ratio_terms = Some(Box::new(RatioTerms {
        numerators: terms().map(|(_, numerator, _)| numerator).collect(),
        shares: terms().map(|(weight, _, denominator)| weight * denominator / total).collect(),
        count_step,
    }));
    require_finite(SetScore { value, influence, step_per_example, bias: 0.0, ratio_terms })
}

impl RatioTerms {
    /// Returns how far an unseen example may move the difference of two ratios, whose influences are
    /// `influence`: one of typical size may change as much, for its size, as any that was seen.
    pub(crate) fn paired_step(&self, baseline: &Self, influence: &[f64]) -> f64 {
        let shares = || self.shares.iter().zip(&baseline.shares).map(|(a, b)| a.midpoint(*b));
        let share_min = RELATIVE_SIZE_MIN / influence.len() as f64;
        let changes =
            influence.iter().zip(shares()).map(|(part, share)| part.abs() / share.max(share_min));

        let typical_share: f64 = shares().map(|share| share * share).sum();
        let step = changes.fold(0.0, f64::max) * typical_share;
        step.max(self.count_step).max(baseline.count_step)
    }
}
