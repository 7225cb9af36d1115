//! The weighted counts of each class, and the most harmful predictions for error rows (rows for
//! which the model gave no answer).

use super::rows::{Rows, WeightedSum};

/// The weight of the rows that concern one class.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClassCounts {
    /// The rows that have the class, error rows included.
    pub(super) truth: WeightedSum,
    /// The rows that predict the class.
    pub(super) predicted: WeightedSum,
    /// The rows that have the class and predict it.
    pub(super) hits: f64,
    /// The error rows that do not have the class, and so could be its false positives.
    pub(super) errors_of_other_classes: f64,
}

/// The counts of all classes. They take the place of a confusion matrix, which would be quadratic.
#[derive(Debug)]
pub(super) struct Confusion {
    pub(super) classes: Vec<ClassCounts>,
    pub(super) error_weight: f64,
    pub(super) error_rows: usize,
}

impl Confusion {
    pub(super) fn new(rows: &Rows<'_>) -> Self {
        let mut classes = vec![ClassCounts::default(); rows.predictions.classes.len()];
        let mut errors_by_class = vec![0.0; classes.len()];
        let (mut error_weight, mut error_rows) = (0.0, 0);
        for row in rows.iter() {
            let truth = rows.truth(row);
            for &class in truth {
                classes[class as usize].truth.add(row);
            }
            for &class in rows.predicted(row) {
                classes[class as usize].predicted.add(row);
                if truth.binary_search(&class).is_ok() {
                    classes[class as usize].hits += row.weight;
                }
            }
            if rows.is_error(row) {
                error_weight += row.weight;
                error_rows += 1;
                truth.iter().for_each(|&class| errors_by_class[class as usize] += row.weight);
            }
        }

        for (class, class_errors) in classes.iter_mut().zip(errors_by_class) {
            class.errors_of_other_classes = (error_weight - class_errors).max(0.0);
        }
        Self { classes, error_weight, error_rows }
    }

    /// Returns the false positives that each class gets if single-label error rows are shared out
    /// so that they do the most harm.
    ///
    /// One fixed class would not do: a model could then gain by crashing where it would have made a
    /// more harmful mistake. The metrics are convex in each class's false positives, so at their
    /// minimum the marginal harm is equal. `line` gives a class's `(slope, offset)` such that it
    /// gets `slope * level - offset`, within 0 and its `errors_of_other_classes`.
    pub(super) fn worst_case_false_positives(
        &self,
        line: impl Fn(usize) -> (f64, f64),
    ) -> Vec<f64> {
        if self.error_rows == 0 {
            return vec![0.0; self.classes.len()];
        }

        let lines: Vec<(f64, f64, f64)> = (0..self.classes.len())
            .map(|class| (line(class), self.classes[class].errors_of_other_classes))
            .map(|((slope, offset), capacity)| (slope, offset, capacity))
            .collect();
        let shares = |level: f64| {
            lines.iter().map(move |(slope, offset, capacity)| {
                (slope * level - offset).clamp(0.0, *capacity)
            })
        };
        let total_at = |level: f64| shares(level).sum::<f64>();

        let mut breakpoints: Vec<f64> = lines
            .iter()
            .filter(|(slope, ..)| *slope > 0.0)
            .flat_map(|(slope, offset, capacity)| [offset / slope, (offset + capacity) / slope])
            .chain([0.0])
            .collect();
        breakpoints.sort_unstable_by(f64::total_cmp);

        let next = breakpoints.partition_point(|&level| total_at(level) < self.error_weight);
        let low = breakpoints[next.saturating_sub(1)];
        let level = match breakpoints.get(next) {
            Some(&high) if high > low => {
                let fraction =
                    (self.error_weight - total_at(low)) / (total_at(high) - total_at(low));
                low + fraction * (high - low)
            }
            _ => low,
        };
        shares(level).collect()
    }
}

/// The two largest of one value per class.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopTwo {
    class: usize,
    first: f64,
    second: f64,
}

impl TopTwo {
    pub(super) fn of(values: impl Iterator<Item = f64>) -> Self {
        let mut largest = Self { class: 0, first: f64::NEG_INFINITY, second: f64::NEG_INFINITY };
        for (class, value) in values.enumerate() {
            if value > largest.first {
                largest = Self { class, first: value, second: largest.first };
            } else {
                largest.second = largest.second.max(value);
            }
        }
        largest
    }

    /// Returns the largest value of the other classes, or 0 if there are none.
    pub(super) fn max_except(self, class: usize) -> f64 {
        let value = if class == self.class { self.second } else { self.first };
        if value == f64::NEG_INFINITY { 0.0 } else { value }
    }
}
