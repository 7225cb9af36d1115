//! Pairs the examples of two tables by ID, and reduces a table to some of its examples.
//!
//! An example has one *answer* for each sample and seed.

use std::sync::OnceLock;

use super::derive::DerivedPredictions;
use super::grouped_metric::changed_examples_reason;
use super::rows::Rows;
use super::table::{Metric, Table};

impl Table {
    /// Returns the index in this table and in `other` of each example that both have.
    pub(crate) fn shared_examples(&self, other: &Self) -> impl Iterator<Item = (usize, usize)> {
        // Both tables are sorted by ID.
        let mut others = (0..other.len()).peekable();
        (0..self.len()).filter_map(move |own| {
            while others.next_if(|index| other.id(*index) < self.id(own)).is_some() {}
            Some((own, others.next_if(|index| other.id(*index) == self.id(own))?))
        })
    }

    /// Copies `examples`, which are in ascending order. The notes and [`Table::digest`] stay those
    /// of the whole table.
    pub(crate) fn subset(&self, examples: &[usize]) -> Self {
        let answers = Vec::from_iter(examples.iter().flat_map(|index| self.rows.answers(*index)));
        let metric = |(name, metric): (&String, &Metric)| {
            let metric = Metric {
                values: pick(&metric.values, examples),
                not_applicable: pick(&metric.not_applicable, examples),
                by_answer: pick(&metric.by_answer, &answers),
                ..*metric
            };
            (name.clone(), metric)
        };

        Self {
            ids: examples.iter().map(|example| self.id(*example)).collect(),
            metrics: self.metrics.iter().map(metric).collect(),
            grouped_metrics: (self.grouped_metrics.keys())
                .map(|name| (name.clone(), Err(changed_examples_reason())))
                .collect(),
            targets: (self.targets.as_ref())
                .map(|targets| examples.iter().map(|example| targets.get(*example)).collect()),
            clusters: self.clusters.as_ref().map(|clusters| pick(clusters, examples)),
            weights: self.weights.as_ref().map(|weights| pick(weights, examples)),
            has_error_row: pick(&self.has_error_row, examples),
            dropped: pick(&self.dropped, examples),
            notes: self.notes.clone(),
            totals: self.totals.clone(),
            rows: self.rows.subset(examples),
            derived: self.derived.subset(examples, &answers),
            answer_seeds: pick(&self.answer_seeds, &answers),
            slice_columns: self.slice_columns.clone(),
            slices: OnceLock::new(),
            label_amounts: Default::default(),
            id_strings: OnceLock::new(),
            orders: OnceLock::new(),
            set_digest: OnceLock::new(),
            digest: self.digest().into(),
            ..*self
        }
    }
}

impl Rows {
    fn subset(&self, examples: &[usize]) -> Self {
        let mut rows =
            Self { files: self.files.clone(), columns: self.columns.clone(), ..Self::default() };
        for answers in examples.iter().map(|example| self.answers(*example)) {
            rows.answers_by_example.push(answers.len());
            for answer_rows in answers.map(|answer| self.answer_rows(answer)) {
                rows.rows_by_answer.push(answer_rows.len());
                rows.sorted.extend(answer_rows);
            }
        }
        rows
    }
}

impl DerivedPredictions {
    /// `answers` are those of `examples`.
    fn subset(&self, examples: &[usize], answers: &[usize]) -> Self {
        let Ok(predictions) = &self.predictions else { return self.clone() };
        let (mut example_starts, mut rows) = (vec![0], Vec::new());
        for example in examples {
            rows.extend(predictions.rows_of(*example).map(|row| row as u32));
            example_starts.push(rows.len() as u32);
        }

        let old_answers = rows.iter().filter_map(|row| self.row_answers.get(*row as usize));
        let renumber = |old: &u32| answers.partition_point(|kept| *kept < *old as usize) as u32;
        Self {
            predictions: Ok(predictions.select(example_starts, &rows)),
            no_correct_reason: self.no_correct_reason.clone(),
            row_answers: old_answers.map(renumber).collect(),
        }
    }
}

/// Returns the values at `indices`. An unused column is empty, and stays so.
fn pick<T: Copy>(values: &[T], indices: &[usize]) -> Vec<T> {
    indices.iter().filter_map(|index| values.get(*index).copied()).collect()
}
