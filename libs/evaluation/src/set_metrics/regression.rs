//! Root mean squared error and the coefficient of determination.
//!
//! Both come with each example's influence (its weight times the derivative by that weight), from
//! which the interval is computed. Unlike a metric of counts, they do not move in discrete steps
//! (`step_per_example`), and the interval needs no allowance for bias.

use super::rows::{Row, Rows};
use super::{SetMetricError, SetScore, undefined_error, unsuitable_error};

pub(super) fn rmse(rows: &Rows<'_>) -> Result<SetScore, SetMetricError> {
    let (truth, predicted) = numbers(rows, "rmse")?;
    let squared_error = |row: Row| (predicted[row.index()] - truth[row.index()]).powi(2);
    let total = rows.total_weight().sum;
    let mean = weighted_sum(rows, squared_error) / total;
    let value = mean.sqrt();

    let influence = if value > 0.0 {
        rows.influence(|row| (squared_error(row) - mean) / (2.0 * value * total))
    } else {
        rows.zero_influence()
    };
    Ok(SetScore { value, influence, step_per_example: 0.0, bias: 0.0, ratio_terms: None })
}

pub(super) fn r2(rows: &Rows<'_>) -> Result<SetScore, SetMetricError> {
    let (truth, predicted) = numbers(rows, "r2")?;
    // Measured from one of its values, a constant truth has exactly no variance.
    let origin = rows.iter().next().map_or(0.0, |row| truth[row.index()]);
    let mean = weighted_sum(rows, |row| truth[row.index()] - origin) / rows.total_weight().sum;
    let squared_deviation = |row: Row| (truth[row.index()] - origin - mean).powi(2);
    let squared_error = |row: Row| (predicted[row.index()] - truth[row.index()]).powi(2);

    let total_deviation = weighted_sum(rows, squared_deviation);
    if total_deviation == 0.0 {
        return Err(undefined_error("all examples have the same true value"));
    }
    if total_deviation.is_infinite() {
        return Err(undefined_error("the true values are too large to square"));
    }

    let unexplained = weighted_sum(rows, squared_error) / total_deviation;
    let influence = rows.influence(|row| {
        (unexplained * squared_deviation(row) - squared_error(row)) / total_deviation
    });
    Ok(SetScore {
        value: 1.0 - unexplained,
        influence,
        step_per_example: 0.0,
        bias: 0.0,
        ratio_terms: None,
    })
}

/// Returns the true and the predicted values.
fn numbers<'a>(rows: &Rows<'a>, metric: &str) -> Result<(&'a [f64], &'a [f64]), SetMetricError> {
    let Some((truth, predicted)) = &rows.predictions.numeric_columns else {
        return Err(unsuitable_error(format!(
            "`{metric}` needs numbers in `y_true` and `y_pred`; write these columns, or name yours \
             in `results: {{ columns: {{ y_true: NAME, y_pred: NAME }} }}`"
        )));
    };
    rows.refuse_error_rows(metric)?;
    rows.require_non_empty()?;
    Ok((truth, predicted))
}

fn weighted_sum(rows: &Rows<'_>, term: impl Fn(Row) -> f64) -> f64 {
    rows.iter().map(|row| row.weight * term(row)).sum()
}
