//! The ground truth, predictions and scores of every row, from which set metrics are computed.
//!
//! A set metric, such as F1, is a property of the whole evaluation set, not a mean over examples.

use std::ops::Range;

/// Rows grouped by example, in the table's order. An example has several rows if it has several
/// samples or seeds. Rows removed by `error-rows: drop` and rows of files without a ground truth
/// are absent, so an example may have none.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Predictions {
    /// The index of each example's first row, followed by the number of rows.
    pub(crate) example_starts: Vec<u32>,
    /// Flags the error rows. Their predictions and scores are meaningless.
    pub(crate) is_error_row: Vec<bool>,
    /// The normalized class labels, sorted. The positive class of a 0/1 problem is `1`.
    pub(crate) classes: Vec<String>,
    /// Whether rows hold lists of classes.
    pub(crate) multi_label: bool,
    /// The true classes; `None` if the ground truth is not made of labels.
    pub(crate) truth: Option<Labels>,
    /// The predicted classes, or those with the highest probability if no column names them.
    pub(crate) predicted: Option<Labels>,
    /// Each scored class's index, and its score in each row (NaN if missing). `y_score` scores the
    /// class `1`, and need not be a probability.
    pub(crate) scores: Vec<(u32, Vec<f64>)>,
    /// Why a column of scores could not be used, and the remedy.
    pub(crate) no_scores_reason: Option<&'static str>,
    /// The ground truth and the predictions as numbers (NaN if missing), if both are numeric.
    pub(crate) numeric_columns: Option<(Vec<f64>, Vec<f64>)>,
}

impl Predictions {
    /// Returns the rows of the example at this index.
    pub(crate) fn rows_of(&self, example: usize) -> Range<usize> {
        self.example_starts[example] as usize..self.example_starts[example + 1] as usize
    }

    /// Copies `rows`, and divides them into examples at `example_starts`.
    pub(super) fn select(&self, example_starts: Vec<u32>, rows: &[u32]) -> Self {
        let rows = || rows.iter().map(|row| *row as usize);
        let numbers = |column: &[f64]| rows().map(|row| column[row]).collect::<Vec<f64>>();
        let labels = |labels: &Labels| {
            let mut selected = Labels::default();
            rows().for_each(|row| selected.push(labels.get(row)));
            selected
        };

        Self {
            example_starts,
            is_error_row: rows().map(|row| self.is_error_row[row]).collect(),
            classes: self.classes.clone(),
            multi_label: self.multi_label,
            truth: self.truth.as_ref().map(labels),
            predicted: self.predicted.as_ref().map(labels),
            scores: self.scores.iter().map(|(class, column)| (*class, numbers(column))).collect(),
            no_scores_reason: self.no_scores_reason,
            numeric_columns: (self.numeric_columns.as_ref())
                .map(|(truth, predicted)| (numbers(truth), numbers(predicted))),
        }
    }
}

/// The classes of each row, as indices into [`Predictions::classes`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Labels {
    /// The end of each row in `classes`. Empty as long as every row has one entry.
    ends: Vec<u32>,
    classes: Vec<u32>,
}

/// The only entry of a row whose label is missing.
const MISSING: u32 = u32::MAX;

impl Labels {
    /// Appends a row's classes, sorted and without duplicates, or `None` for a missing label.
    #[inline]
    pub(crate) fn push(&mut self, classes: Option<&[u32]>) {
        let classes = classes.unwrap_or(&[MISSING]);
        if self.ends.is_empty() {
            if let [class] = classes {
                return self.classes.push(*class);
            }
            self.ends.extend(1..=self.classes.len() as u32);
        }
        self.classes.extend(classes);
        self.ends.push(self.classes.len() as u32);
    }

    /// Replaces each class with `numbers[class]`.
    pub(super) fn renumber(&mut self, numbers: &[u32]) {
        for class in self.classes.iter_mut().filter(|class| **class != MISSING) {
            *class = numbers[*class as usize];
        }
        let mut start = 0;
        for end in &self.ends {
            self.classes[start..*end as usize].sort_unstable();
            start = *end as usize;
        }
    }

    /// Returns a row's classes: exactly one unless the rows are multi-label.
    #[inline]
    pub(crate) fn get(&self, row: usize) -> Option<&[u32]> {
        if self.ends.is_empty() {
            return Some(std::slice::from_ref(&self.classes[row]))
                .filter(|class| *class != [MISSING]);
        }

        let end = |row: usize| self.ends[row] as usize;
        let classes = &self.classes[row.checked_sub(1).map_or(0, end)..end(row)];
        (classes != [MISSING]).then_some(classes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_classes_whatever_their_lengths() {
        let rows: [Option<&[u32]>; 5] = [Some(&[4]), None, Some(&[]), Some(&[1, 2]), Some(&[0])];
        for first in 0..rows.len() {
            let mut labels = Labels::default();
            rows[first..].iter().for_each(|row| labels.push(*row));
            assert!((first..rows.len()).all(|row| labels.get(row - first) == rows[row]));
        }
    }
}
