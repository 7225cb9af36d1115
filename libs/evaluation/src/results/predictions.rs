//! The ground truth, predictions and scores of every row, from which set metrics are computed.

use std::ops::Range;

/// Rows grouped by example, in the table's order. An example has several rows if it has several
/// samples or seeds. Rows removed by `error-rows: drop` and rows of files without a ground truth
/// are absent, so an example may have none.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Predictions {
    /// The index of each example's first row, followed by the number of rows.
    pub(crate) starts: Vec<u32>,
    /// Flags the error rows. Their predictions and scores are meaningless.
    pub(crate) errors: Vec<bool>,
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
    /// The ground truth and the predictions as numbers (NaN if missing), if both are numeric.
    pub(crate) numbers: Option<(Vec<f64>, Vec<f64>)>,
}

impl Predictions {
    /// Returns the rows of the example at this index.
    pub(crate) fn rows(&self, example: usize) -> Range<usize> {
        self.starts[example] as usize..self.starts[example + 1] as usize
    }
}

/// The classes of each row, as indices into [`Predictions::classes`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Labels {
    ends: Vec<u32>,
    classes: Vec<u32>,
    missing: Vec<bool>,
}

impl Labels {
    /// Appends a row's classes, sorted and without duplicates, or `None` for a missing label.
    pub(crate) fn push(&mut self, classes: Option<&[u32]>) {
        self.classes.extend(classes.unwrap_or_default());
        self.ends.push(self.classes.len() as u32);
        self.missing.push(classes.is_none());
    }

    /// Replaces each class with `numbers[class]`.
    pub(super) fn renumber(&mut self, numbers: &[u32]) {
        self.classes.iter_mut().for_each(|class| *class = numbers[*class as usize]);
        let mut start = 0;
        for end in &self.ends {
            self.classes[start..*end as usize].sort_unstable();
            start = *end as usize;
        }
    }

    /// Returns a row's classes: exactly one unless the rows are multi-label.
    pub(crate) fn get(&self, row: usize) -> Option<&[u32]> {
        let start = row.checked_sub(1).map_or(0, |before| self.ends[before]);
        (!self.missing[row]).then(|| &self.classes[start as usize..self.ends[row] as usize])
    }
}
