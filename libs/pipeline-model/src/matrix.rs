//! Expands a stage's matrix into tasks.

use std::collections::BTreeMap;

use runyard_types::Name;
use serde::{Deserialize, Serialize};

use crate::model::{Matrix, Stage};

/// Maximum number of tasks per stage.
pub const STAGE_TASKS_MAX: u64 = 4_096;
/// Maximum number of tasks per run.
pub const RUN_TASKS_MAX: u64 = 10_000;
/// Maximum length of a label, which is used as a directory name.
const LABEL_BYTES_MAX: usize = 200;

/// One task of a stage: a point in its matrix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The task's 0-based index among the points that were not excluded, as in `train[3]`.
    pub index: u32,
    /// A label such as `seed=0,suite=ood`, with axes sorted by name; empty for a stage without a
    /// matrix. It is unique within the stage and safe to use as a directory name.
    pub label: String,
    pub values: BTreeMap<Name, String>,
}

/// The reason a matrix cannot be expanded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MatrixError {
    /// The matrix has more points than a stage may have. Holds the count, or `None` if it overflows
    /// 64 bits.
    #[error("the matrix has {} tasks; the limit per stage is {STAGE_TASKS_MAX}", .0.map_or("more than 2^64".into(), |n| n.to_string()))]
    TooLarge(Option<u64>),
    /// `exclude` removes every point.
    #[error("`exclude` removes every task of the matrix")]
    Empty,
}

/// Returns the product of the axis lengths, or `None` if it overflows 64 bits.
pub(crate) fn points_before_exclude(matrix: &Matrix) -> Option<u64> {
    matrix
        .axes
        .values()
        .try_fold(1_u64, |product, values| product.checked_mul(u64::try_from(values.len()).ok()?))
}

/// Returns a stage's tasks: one for each matrix point that is not excluded, or a single task if
/// there is no matrix. The last axis by name varies fastest, and values keep their file order. A stage
/// with `for-each` has one task without values, until a run knows its shards.
///
/// # Errors
/// Returns a [`MatrixError`] if the matrix is too large or empty. This never happens for a stage of
/// a parsed [`Pipeline`](crate::Pipeline).
pub fn expand_matrix(stage: &Stage) -> Result<Vec<Point>, MatrixError> {
    match &stage.matrix {
        None => Ok(vec![Point { index: 0, label: String::new(), values: BTreeMap::new() }]),
        Some(matrix) => expand(matrix),
    }
}

/// Expands a matrix into its points; see [`expand_matrix`].
fn expand(matrix: &Matrix) -> Result<Vec<Point>, MatrixError> {
    let count = points_before_exclude(matrix);
    let Some(count) = count.filter(|count| *count <= STAGE_TASKS_MAX) else {
        return Err(MatrixError::TooLarge(count));
    };

    let mut points = Vec::new();
    let mut labels = std::collections::BTreeSet::new();
    for number in 0..count {
        let values = axis_values(matrix, number);
        let is_excluded = |excluded: &BTreeMap<Name, String>| {
            excluded.iter().all(|(axis, value)| values.get(axis) == Some(value))
        };
        if matrix.exclude.iter().any(is_excluded) {
            continue;
        }

        let index = u32::try_from(points.len()).expect("at most 4,096 points");
        let base_label = format_label(&values);
        // Disambiguate labels that became equal when they were sanitized for use as directory
        // names.
        let label = if labels.insert(base_label.clone()) {
            base_label
        } else {
            format!("{base_label}~{index}")
        };
        points.push(Point { index, label, values });
    }

    if points.is_empty() { Err(MatrixError::Empty) } else { Ok(points) }
}

/// Returns the axis values of point `number`, treating it as a mixed-radix number with one digit
/// per axis.
fn axis_values(matrix: &Matrix, mut number: u64) -> BTreeMap<Name, String> {
    let mut values = BTreeMap::new();
    for (axis, choices) in matrix.axes.iter().rev() {
        // `len` is nonzero: an empty axis makes the product 0, so this function is never called.
        let len = choices.len() as u64;
        values.insert(axis.clone(), choices[(number % len) as usize].clone());
        number /= len;
    }
    values
}

fn format_label(values: &BTreeMap<Name, String>) -> String {
    let parts: Vec<_> = values.iter().map(|(axis, value)| format!("{axis}={value}")).collect();
    let is_safe = |c: char| c.is_ascii_alphanumeric() || "=,._+-".contains(c);
    let label: String = parts.join(",").chars().map(|c| if is_safe(c) { c } else { '_' }).collect();
    label.chars().take(LABEL_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn axes(axes: &[(&str, &[&str])]) -> Matrix {
        let axes = axes.iter().map(|(axis, values)| {
            (name(axis), values.iter().map(|value| (*value).to_owned()).collect())
        });
        Matrix { axes: axes.collect(), ..Matrix::default() }
    }

    #[test]
    fn matrix_points_are_labelled_by_sorted_axes_and_indexed_after_exclusion() {
        let mut matrix = axes(&[("suite", &["clean", "ood"]), ("seed", &["0", "1"])]);
        matrix.exclude =
            vec![BTreeMap::from([(name("suite"), "ood".into()), (name("seed"), "0".into())])];
        let points = expand(&matrix).unwrap();
        let labels: Vec<_> = points.iter().map(|p| (p.index, p.label.as_str())).collect();
        assert_eq!(
            labels,
            [(0, "seed=0,suite=clean"), (1, "seed=1,suite=clean"), (2, "seed=1,suite=ood")]
        );
    }

    #[test]
    fn matrix_labels_are_unique_valid_directory_names() {
        let points = expand(&axes(&[("model", &["meta/llama", "meta_llama", ".."])])).unwrap();
        let labels: Vec<_> = points.iter().map(|p| p.label.as_str()).collect();
        assert_eq!(labels, ["model=meta_llama", "model=meta_llama~1", "model=.."]);
        assert!(labels.iter().all(|label| !label.contains('/')));
    }

    #[test]
    fn a3_oversized_matrix_is_rejected_before_expansion() {
        let values: Vec<String> = (0..10_000).map(|i| i.to_string()).collect();
        let axis = |i: u32| (name(&format!("a{i}")), values.clone());
        let matrix = Matrix { axes: (0..2).map(axis).collect(), ..Matrix::default() };
        assert_eq!(expand(&matrix), Err(MatrixError::TooLarge(Some(100_000_000))));
        let matrix = Matrix { axes: (0..9).map(axis).collect(), ..Matrix::default() };
        assert_eq!(expand(&matrix), Err(MatrixError::TooLarge(None)));
    }

    #[test]
    fn a_matrix_that_excludes_all_is_refused() {
        let mut matrix = axes(&[("a", &["1"])]);
        matrix.exclude = vec![BTreeMap::from([(name("a"), "1".into())])];
        assert_eq!(expand(&matrix), Err(MatrixError::Empty));
    }
}
