//! The weighted rows of the examples that a metric is computed over. An example's *influence* is
//! its weight times the metric's derivative by that weight; influences give the metric's variance.

use super::{SetMetricError, undefined_error, unsuitable_error};
use crate::results::Predictions;

/// A row and its share of its example's weight.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    index: u32,
    /// The example's position among the selected examples.
    example: u32,
    pub(super) weight: f64,
}

impl Row {
    /// Returns the row's index in the predictions.
    pub(super) fn index(self) -> usize {
        self.index as usize
    }
}

/// The rows of positive weight. Those of one example are adjacent.
#[derive(Debug)]
pub(super) struct Rows<'a> {
    pub(super) predictions: &'a Predictions,
    rows: Vec<Row>,
    examples: usize,
}

impl<'a> Rows<'a> {
    pub(super) fn new(
        predictions: &'a Predictions,
        examples: &[usize],
        weights: Option<&[f64]>,
    ) -> Self {
        // No metric depends on the scale of the weights, and this one keeps their squares finite.
        let largest = weights.map_or(1.0, |weights| weights.iter().copied().fold(0.0, f64::max));

        let mut rows = Vec::with_capacity(examples.len());
        for (position, &example) in examples.iter().enumerate() {
            let range = predictions.rows_of(example);
            let share = weights.map_or(1.0, |weights| weights[position] / largest);
            let example = position as u32;
            let weight = share / range.len() as f64;
            if weight > 0.0 {
                rows.extend(range.map(|index| Row { index: index as u32, example, weight }));
            }
        }

        Self { predictions, rows, examples: examples.len() }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Row> {
        self.rows.iter().copied()
    }

    pub(super) fn is_error(&self, row: Row) -> bool {
        self.predictions.is_error_row[row.index()]
    }

    /// Returns the row's true classes.
    #[inline]
    pub(super) fn truth(&self, row: Row) -> &'a [u32] {
        let labels = self.predictions.truth.as_ref();
        labels.and_then(|labels| labels.get(row.index())).unwrap_or_default()
    }

    /// Returns the row's predicted classes; none for an error row.
    #[inline]
    pub(super) fn predicted(&self, row: Row) -> &'a [u32] {
        if self.is_error(row) {
            return &[];
        }
        let labels = self.predictions.predicted.as_ref();
        labels.and_then(|labels| labels.get(row.index())).unwrap_or_default()
    }

    /// Returns the weight of all rows.
    pub(super) fn total_weight(&self) -> WeightedSum {
        let mut total = WeightedSum::default();
        self.iter().for_each(|row| total.add(row));
        total
    }

    pub(super) fn require_non_empty(&self) -> Result<(), SetMetricError> {
        if self.rows.is_empty() { Err(undefined_error("there are no examples")) } else { Ok(()) }
    }

    /// Refuses error rows, for a metric in which a row has no worst value.
    pub(super) fn refuse_error_rows(&self, metric: &str) -> Result<(), SetMetricError> {
        match self.iter().filter(|&row| self.is_error(row)).count() {
            0 => Ok(()),
            count => Err(unsuitable_error(format!(
                "`{metric}` has no worst value for an error row, and the results have {count}; \
                 fix the errors, or set `error-rows: drop` under `results`"
            ))),
        }
    }

    /// Returns an influence of 0 for each example.
    pub(super) fn zero_influence(&self) -> Vec<f64> {
        vec![0.0; self.examples]
    }

    /// Returns each example's influence, given the value's derivative by each row's weight.
    pub(super) fn influence(&self, derivative: impl FnMut(Row) -> f64) -> Vec<f64> {
        let mut influence = self.zero_influence();
        self.add_influence(&mut influence, derivative);
        influence
    }

    /// Adds the influence through one term of the value.
    pub(super) fn add_influence(
        &self,
        influence: &mut [f64],
        mut derivative: impl FnMut(Row) -> f64,
    ) {
        for row in self.iter() {
            influence[row.example as usize] += row.weight * derivative(row);
        }
    }
}

/// A sum over rows, with the squares of its examples' parts. Rows must be added in their order.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WeightedSum {
    pub(super) sum: f64,
    /// The sum of the squared parts of all examples before the current one.
    earlier_squares: f64,
    /// The example whose rows are being added.
    example: u32,
    example_sum: f64,
}

impl WeightedSum {
    /// Adds the row's weight.
    pub(super) fn add(&mut self, row: Row) {
        self.add_weighted(row, 1.0);
    }

    /// Adds the row's weight times `factor`.
    pub(super) fn add_weighted(&mut self, row: Row, factor: f64) {
        if row.example != self.example {
            self.earlier_squares = self.squares();
            self.example = row.example;
            self.example_sum = 0.0;
        }
        self.example_sum += row.weight * factor;
        self.sum += row.weight * factor;
    }

    pub(super) fn squares(&self) -> f64 {
        self.earlier_squares + self.example_sum * self.example_sum
    }

    /// Returns the weight of a typical example: the sum over Kish's effective number of examples.
    pub(super) fn typical_weight(&self) -> f64 {
        self.squares() / self.sum
    }

    /// Returns the reciprocal of Kish's effective number of examples.
    pub(super) fn inverse_effective_size(&self) -> f64 {
        self.typical_weight() / self.sum
    }
}
