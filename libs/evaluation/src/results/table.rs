//! The aggregated results table: one row per example, sorted by ID.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::Digest;

use super::categories::Categories;
use super::options::{ErrorRows, Missing};
use super::predictions::Predictions;

/// Per-example results, as a gate uses them. All columns have the same length and order as
/// [`Table::ids`].
#[derive(Debug, Clone, PartialEq)]
pub struct Table {
    pub(crate) ids: Vec<String>,
    pub(crate) metrics: BTreeMap<String, Metric>,
    pub(crate) slices: BTreeMap<String, Vec<String>>,
    pub(crate) targets: Option<Vec<String>>,
    pub(crate) clusters: Option<Vec<String>>,
    pub(crate) weights: Option<Vec<f64>>,
    /// Flags the examples that have at least one error row.
    pub(crate) errors: Vec<bool>,
    /// Flags the examples whose rows were all removed by `error-rows: drop`.
    pub(crate) dropped: Vec<bool>,
    pub(crate) error_rows: ErrorRows,
    /// The largest share of rows that `error-rows: drop` may remove.
    pub(crate) error_rows_max: f64,
    pub(crate) missing: Missing,
    pub(crate) notes: TableNotes,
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
    /// Flags the examples from files without this metric, which belong to a different test. Empty
    /// if there are none.
    pub(crate) unasked: Vec<bool>,
}

impl Metric {
    /// Returns whether the example at this index is expected to have the metric.
    pub fn is_asked(&self, example: usize) -> bool {
        !self.unasked.get(example).copied().unwrap_or(false)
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
    /// Returns the sorted example IDs.
    pub fn ids(&self) -> &[String] {
        &self.ids
    }

    /// Returns the number of examples.
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns whether the table has no examples. Parsing never produces an empty table.
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Looks up a metric by name. `accuracy`, `mae` and `mse` are aliases of the derived metrics,
    /// unless a column has that name.
    pub fn metric(&self, name: &str) -> Option<&Metric> {
        self.metrics.get(name).or_else(|| {
            let of_examples = match name {
                "accuracy" => "correct",
                "mae" => "absolute_error",
                "mse" => "squared_error",
                _ => return None,
            };
            self.metrics.get(of_examples)
        })
    }

    /// Looks up a per-example metric as a check names it, or explains why there is none.
    pub(crate) fn find_metric(&self, name: &str) -> Result<&Metric, String> {
        self.metric(name).ok_or_else(|| {
            let known: Vec<&str> = self.metrics.keys().map(String::as_str).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            format!("no metric `{name}`; available: {known}")
        })
    }

    /// Returns the input of set metrics, or explains why there is none.
    pub(crate) fn predictions(&self) -> Result<&Predictions, String> {
        Err("no predictions".to_owned())
    }

    /// Returns any column as slices, or explains why it cannot be used.
    pub(crate) fn slice_column(&self, name: &str) -> Result<Categories, String> {
        self.slices.get(name).map(|values| values.iter().collect()).ok_or_else(|| name.to_owned())
    }

    /// Returns an example's normalized target; `None` if there are no targets, or if its error row
    /// does not state one.
    pub(crate) fn target(&self, example: usize) -> Option<&str> {
        self.targets.as_ref().map(|targets| targets[example].as_str())
    }

    /// Returns each example's cluster, numbered in the order of first appearance.
    pub(crate) fn cluster_numbers(&self) -> Option<Vec<u32>> {
        self.clusters.as_ref().map(|names| names.iter().collect::<Categories>().codes)
    }

    /// Names the files that these examples came from, for a message.
    pub(crate) fn files_of(&self, _examples: &[usize]) -> String {
        String::new()
    }

    /// Returns an example's cells as its files wrote them, by column name, without the ID.
    pub fn cells(&self, example: usize) -> BTreeMap<String, String> {
        self.slices.iter().map(|(name, values)| (name.clone(), values[example].clone())).collect()
    }

    /// Returns all metrics by name.
    pub fn metrics(&self) -> &BTreeMap<String, Metric> {
        &self.metrics
    }

    /// Returns the text columns that can be used as slices, by name.
    pub fn slices(&self) -> &BTreeMap<String, Vec<String>> {
        &self.slices
    }

    /// Returns the facts collected during parsing.
    pub fn notes(&self) -> &TableNotes {
        &self.notes
    }

    /// Returns the digest of the evaluation set: the sorted IDs and the hashes of their targets.
    /// Two results with equal digests cover the same examples.
    pub fn set_digest(&self) -> Digest {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"runyard evaluation set 1\n");
        for (index, id) in self.ids.iter().enumerate() {
            feed(&mut hasher, id.as_bytes());
            match &self.targets {
                None => feed(&mut hasher, b""),
                Some(targets) => {
                    feed(&mut hasher, blake3::hash(targets[index].as_bytes()).as_bytes());
                }
            }
        }
        Digest::from_bytes(*hasher.finalize().as_bytes())
    }

    /// Returns the digest of everything that a decision can depend on. Values are hashed by bit
    /// pattern.
    pub fn digest(&self) -> Digest {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"runyard results 1\n");
        hasher.update(self.set_digest().as_bytes());
        let texts = self.clusters.iter().map(|column| ("cluster_id", column));
        let slices = self.slices.iter().map(|(name, column)| (name.as_str(), column));
        for (name, column) in texts.chain(slices) {
            feed(&mut hasher, name.as_bytes());
            column.iter().for_each(|text| feed(&mut hasher, text.as_bytes()));
        }
        let weights = self.weights.iter().map(|column| ("weight", column));
        let metrics = self.metrics.iter().map(|(name, metric)| (name.as_str(), &metric.values));
        for (name, column) in weights.chain(metrics) {
            feed(&mut hasher, name.as_bytes());
            for value in column {
                // Canonicalize NaNs, whose payload bits are meaningless.
                let value = if value.is_nan() { f64::NAN } else { *value };
                hasher.update(&value.to_bits().to_le_bytes());
            }
        }
        let unasked = self.metrics.values().map(|metric| &metric.unasked);
        for flags in [&self.errors, &self.dropped].into_iter().chain(unasked) {
            flags.iter().for_each(|flag| {
                hasher.update(&[u8::from(*flag)]);
            });
        }
        feed(&mut hasher, format!("{:?} {:?}", self.error_rows, self.missing).as_bytes());
        Digest::from_bytes(*hasher.finalize().as_bytes())
    }
}

/// Hashes `bytes` with a length prefix, so that different sequences of strings never produce the
/// same input.
fn feed(hasher: &mut blake3::Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes());
    hasher.update(bytes);
}
