//! Metrics that are computed over a whole set of predictions, such as F1 and ROC AUC.

use runyard_types::SetMetric;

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
    /// prediction turns from right to wrong, at most. 0 for RMSE and R².
    pub(crate) step: f64,
    /// How far the value's expectation may lie above the true value. 0 except for ECE.
    pub(crate) bias: f64,
}

/// The reason a metric has no value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SetMetricError {
    /// The results lack what the metric needs. The message has the remedy.
    Unsuitable(String),
    /// The metric is undefined for these examples, such as an AUC with one class.
    Undefined(String),
}

/// Returns whether the example has rows, and all that `metric` needs in each of them.
pub(crate) fn is_complete(_metric: &SetMetric, _predictions: &Predictions, _example: usize) -> bool {
    true
}

/// Computes `metric` over `examples`. `weights` and the influences are parallel to `examples`.
pub(crate) fn score(
    _metric: &SetMetric,
    _predictions: &Predictions,
    _examples: &[usize],
    _weights: Option<&[f64]>,
) -> Result<SetScore, SetMetricError> {
    Err(SetMetricError::Unsuitable(String::new()))
}
