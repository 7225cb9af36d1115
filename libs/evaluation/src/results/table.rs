//! The aggregated results table: one row per example, sorted by ID.
//!
//! An *error row* is a row of a file that has no answer. A *cluster* is a group of examples that
//! are not independent, and a *slice* is the examples that share a text column's value.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use runyard_types::Digest;

use super::cell::CellKind;
use super::derive::DerivedPredictions;
use super::example_orders::ExampleOrders;
use super::flat::FlatMetrics;
use super::grouped_metric::GroupedMetric;
use super::options::{ErrorRows, Missing};
use super::predictions::Predictions;
use super::raw::RawColumn;
use super::rows::Rows;
use super::texts::Texts;
use super::{runner, slices};

/// Per-example results, as a gate uses them. All columns have the same length and order as
/// [`Table::ids`].
#[derive(Debug, Clone)]
pub struct Table {
    pub(crate) ids: Texts,
    pub(crate) metrics: BTreeMap<String, Metric>,
    /// The metrics of the group tables, or why each is unusable.
    pub(crate) grouped_metrics: BTreeMap<String, Result<GroupedMetric, String>>,
    /// Each example's ground truth.
    pub(crate) targets: Option<RawColumn>,
    pub(crate) clusters: Option<Vec<u32>>,
    pub(crate) weights: Option<Vec<f64>>,
    /// Flags the examples that have at least one error row.
    pub(crate) has_error_row: Vec<bool>,
    /// Flags the examples whose rows were all removed by `error-rows: drop`.
    pub(crate) dropped: Vec<bool>,
    pub(crate) error_row_policy: ErrorRows,
    /// The largest share of rows that `error-rows: drop` may remove.
    pub(crate) error_share_max: f64,
    pub(crate) missing_policy: Missing,
    pub(crate) notes: TableNotes,
    /// The flat metrics beside the rows of promptfoo's reports.
    pub(crate) totals: Option<FlatMetrics>,
    /// The files' rows before aggregation; an example may have several.
    pub(super) rows: Rows,
    pub(super) derived: DerivedPredictions,
    /// The number of each answer's seed; empty unless examples are repeated with several seeds. An
    /// example has one *answer* for each sample and seed.
    pub(super) answer_seeds: Vec<u32>,
    /// Each text column's index in `rows`, and its number of distinct values.
    pub(super) slice_columns: BTreeMap<String, (usize, usize)>,
    pub(super) slices: OnceLock<BTreeMap<String, Vec<String>>>,
    /// The ground truth and the prediction as numbers, once a check sums them.
    pub(super) label_amounts: [OnceLock<Option<Metric>>; 2],
    pub(super) id_strings: OnceLock<Vec<String>>,
    pub(super) orders: OnceLock<ExampleOrders>,
    pub(super) set_digest: OnceLock<Digest>,
    pub(super) digest: OnceLock<Digest>,
}

impl PartialEq for Table {
    fn eq(&self, other: &Self) -> bool {
        self.notes == other.notes && self.digest() == other.digest()
    }
}

/// A metric column: one number per example.
#[derive(Debug, Clone, PartialEq)]
pub struct Metric {
    /// The values, with NaN for missing ones.
    pub values: Vec<f64>,
    /// Whether all non-missing values are 0 or 1.
    pub binary: bool,
    /// The source of the values.
    pub origin: Origin,
    /// Flags the examples from files without this metric, which belong to a different test suite.
    /// Empty if there are none.
    pub(crate) not_applicable: Vec<bool>,
    /// The value for each example, sample and seed, or NaN. Empty unless the table has seeds.
    pub(super) by_answer: Vec<f64>,
    /// Whether all numbers in `by_answer` are 0 or 1.
    pub(crate) are_answers_binary: bool,
}

impl Metric {
    pub(super) fn new(
        values: Vec<f64>,
        by_answer: Vec<f64>,
        origin: Origin,
        not_applicable: Vec<bool>,
    ) -> Self {
        let is_binary = |value: &f64| value.is_nan() || *value == 0.0 || *value == 1.0;
        let binary = values.iter().all(is_binary);
        let are_answers_binary = by_answer.iter().all(is_binary);
        let not_applicable =
            if not_applicable.contains(&true) { not_applicable } else { Vec::new() };
        Self { values, binary, origin, not_applicable, by_answer, are_answers_binary }
    }

    /// Returns whether `other` has a value that this metric lacks, or that differs beyond rounding.
    pub(super) fn differs_from(&self, other: &Self) -> bool {
        let differs = |(a, b): (&f64, &f64)| !b.is_nan() && (a.is_nan() || (a - b).abs() > 1e-6);
        self.values.iter().zip(&other.values).any(differs)
    }

    /// Returns whether the example at this index is expected to have the metric.
    pub fn is_asked(&self, example: usize) -> bool {
        !self.not_applicable.get(example).copied().unwrap_or(false)
    }
}

/// The source of a metric's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A column of the file.
    Column,
    /// Derived from predictions.
    Predictions,
}

/// Facts collected during parsing, for display.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableNotes {
    /// The name of the ID column.
    pub id_column: String,
    /// The number of rows read.
    pub rows: usize,
    /// The number of error rows (rows without an answer).
    pub error_rows: usize,
    /// The number of rows for which Runyard's runner repeated a failed request.
    pub retried_rows: usize,
    /// How often concurrent requests of Runyard's runner failed, and succeeded when repeated alone. Those
    /// that were in flight together count once.
    pub failure_bursts: usize,
    /// Whether Runyard's runner wrote the results.
    pub is_from_runner: bool,
    /// The largest number of rows for one example (samples × seeds). An example's value is the mean
    /// of its rows.
    pub rows_per_example_max: usize,
    /// The distinct values of `seed`.
    pub seeds: BTreeSet<String>,
    /// Unused columns, each with the reason.
    pub ignored: BTreeMap<String, String>,
    /// Whatever was left out or read in a way that the user may not expect, as sentences.
    pub warnings: Vec<String>,
}

impl Table {
    /// Returns the sorted example IDs. The first call copies them all, which [`Table::id`] avoids.
    pub fn ids(&self) -> &[String] {
        self.id_strings.get_or_init(|| self.ids.iter().map(str::to_owned).collect())
    }

    /// Returns the ID of the example at this index, which must be less than [`Table::len`].
    pub fn id(&self, example: usize) -> &str {
        self.ids.get(example)
    }

    /// Returns the number of examples.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns whether the table has no examples. Parsing never produces an empty table.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the input of whole-set metrics such as F1, or explains why there is none.
    pub(crate) fn predictions(&self) -> Result<&Predictions, String> {
        self.derived.predictions.as_ref().map_err(String::clone)
    }

    /// Returns an example's normalized target; `None` if there are no targets, or if its error row
    /// does not state one.
    pub(crate) fn target(&self, example: usize) -> Option<&str> {
        let cell = self.targets.as_ref()?.get(example);
        (cell.kind != CellKind::Null).then_some(cell.text)
    }

    /// Returns each example's cluster, numbered in the order of first appearance.
    pub(crate) fn cluster_numbers(&self) -> Option<Vec<u32>> {
        self.clusters.clone()
    }

    /// Returns whether error rows leave the example without a score, or have lowered its score.
    pub(crate) fn is_hurt_by_errors(&self, example: usize) -> bool {
        self.dropped[example]
            || (self.has_error_row[example] && self.error_row_policy != ErrorRows::Drop)
    }

    /// Returns the indices of the file and the row in which an example's first answer is.
    #[inline]
    pub(crate) fn file_position(&self, example: usize) -> Option<(u32, u32)> {
        self.rows.example_rows(example).first().map(|first| (first.file, first.row))
    }

    /// Returns the orders of `examples`, which are in ascending order.
    pub(crate) fn orders_of(&self, examples: &[usize]) -> Cow<'_, ExampleOrders> {
        let orders = || ExampleOrders::of(&self.ids, &self.rows, examples);
        if examples.len() == self.len() {
            Cow::Borrowed(self.orders.get_or_init(orders))
        } else {
            Cow::Owned(orders())
        }
    }

    /// Names the files that these examples came from, for a message.
    pub(crate) fn files_of(&self, examples: &[usize]) -> String {
        self.rows.file_names(examples.iter().flat_map(|example| self.rows.example_rows(*example)))
    }

    /// Returns an example's cells as its files wrote them, by column name, without the ID. If it has
    /// several rows, each column shows the first cell that is not empty.
    pub fn cells(&self, example: usize) -> BTreeMap<String, String> {
        let cells = self.cells_with_files(example);
        cells.map(|(column, text, _)| (column.to_owned(), text.to_owned())).collect()
    }

    /// Returns the column's name, the text and the file's name for each of [`Table::cells`].
    pub fn cells_with_files(&self, example: usize) -> impl Iterator<Item = (&str, &str, &str)> {
        self.rows.columns.iter().filter_map(move |column| {
            let rows = self.rows.example_rows(example).iter();
            let row_cells = rows.filter_map(|row_ref| Some((row_ref, column.get(*row_ref)?)));
            let (row_ref, cell) = row_cells.min_by_key(|(_, cell)| cell.is_blank())?;
            let (name_in_file, _) = &column.by_file[&row_ref.file];
            Some((name_in_file.as_str(), cell.text, self.rows.file(*row_ref).name.as_str()))
        })
    }

    /// Returns all metrics by name.
    pub fn metrics(&self) -> &BTreeMap<String, Metric> {
        &self.metrics
    }

    /// Returns the text columns that can be used as slices, by name.
    pub fn slices(&self) -> &BTreeMap<String, Vec<String>> {
        self.slices.get_or_init(|| {
            let values = |(name, (index, _)): (&String, &(usize, usize))| {
                let column = slices::categories(&self.rows, &self.rows.columns[*index]).ok()?;
                Some((
                    name.clone(),
                    (0..self.len()).map(|example| column.get(example).to_owned()).collect(),
                ))
            };
            self.slice_columns.iter().filter_map(values).collect()
        })
    }

    /// Returns the names of [`Table::slices`], each with its number of distinct values.
    pub(crate) fn slice_value_counts(&self) -> BTreeMap<String, usize> {
        self.slice_columns.iter().map(|(name, (_, values))| (name.clone(), *values)).collect()
    }

    /// Returns whether Runyard's runner wrote this column only for display.
    pub(crate) fn is_display_column(&self, name: &str) -> bool {
        runner::is_display_column(name)
            && self.rows.columns.iter().any(|column| column.name == name && column.is_metadata)
    }

    /// Returns the facts collected during parsing.
    pub fn notes(&self) -> &TableNotes {
        &self.notes
    }
}
