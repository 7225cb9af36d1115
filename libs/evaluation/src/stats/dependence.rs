//! Tests whether the influences of related examples are positively correlated.
//!
//! Each influence is multiplied by the sum of the earlier ones that it is related to. For
//! independent examples these products are nearly martingale differences, so their own squares give
//! the variance of their sum. Unlike an F test, this keeps its level with outliers, rare errors, and
//! groups that differ in scale.

use super::dist::normal_cdf;

/// A correlation that raises the variance by a smaller factor hardly changes an interval.
const DESIGN_EFFECT_MIN: f64 = 1.2;

/// Returns the p-value for neighbours in this order.
pub(crate) fn serial_dependence(influence: impl Iterator<Item = f64>) -> f64 {
    let mut previous = 0.0;
    p_value(influence.map(|value| (value, std::mem::replace(&mut previous, value))))
}

/// Returns the p-value for groups of consecutive examples. `starts` flags the first of each group.
pub(crate) fn group_dependence(
    influence: impl Iterator<Item = f64>,
    starts: impl Iterator<Item = bool>,
) -> f64 {
    let mut group_sum = 0.0;
    p_value(influence.zip(starts).map(|(value, is_start)| {
        let earlier = if is_start { 0.0 } else { group_sum };
        group_sum = earlier + value;
        (value, earlier)
    }))
}

/// Takes each influence with the sum of the related earlier ones. Returns 1 for a negligible effect.
fn p_value(pairs: impl Iterator<Item = (f64, f64)>) -> f64 {
    let (mut variance, mut covariance, mut squared_products) = (0.0, 0.0, 0.0);
    for (value, earlier) in pairs {
        let product = value * earlier;
        variance += value * value;
        covariance += product;
        squared_products += product * product;
    }

    let z = covariance / f64::sqrt(squared_products);
    let design_effect = 1.0 + 2.0 * covariance / variance;
    if z.is_finite() && design_effect >= DESIGN_EFFECT_MIN { normal_cdf(-z) } else { 1.0 }
}
