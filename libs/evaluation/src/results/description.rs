//! Describes how a results file is interpreted, so that users can check it before spending GPU
//! hours.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::error::replace_control_chars;
use crate::stats::mcnemar_examples;

/// The discordance (the share of examples that exactly one of two models gets right) assumed when
/// there is no second model to measure it against.
pub(crate) const ASSUMED_DISCORDANCE: f64 = 0.10;
/// The two-sided significance level and the power used for detectable-effect and sample-size
/// estimates.
pub(crate) const SIGNIFICANCE_LEVEL: f64 = 0.05;
pub(crate) const POWER: f64 = 0.80;

/// A summary of how a results file was interpreted, as shown by `results check`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Description {
    /// The number of examples.
    pub examples: usize,
    /// The number of rows.
    pub rows: usize,
    /// The number of error rows (rows without an answer).
    pub error_rows: usize,
    /// The name of the ID column.
    pub id_column: String,
    /// The digest of the example IDs and targets.
    pub set_digest: String,
    /// Metrics by name.
    pub metrics: BTreeMap<String, ColumnDescription>,
    /// The metrics of the whole set by name: those that the predictions allow, such as F1, and those
    /// of a group table.
    #[serde(default)]
    pub set_metrics: BTreeMap<String, SetMetricDescription>,
    /// The totals of promptfoo's report, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub flat: BTreeMap<String, f64>,
    /// The names of the totals that are NaN or infinite; `None` without such a report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_finite: Option<Vec<String>>,
    /// The text columns, each with its number of distinct values.
    pub slices: BTreeMap<String, usize>,
    /// Unused columns, each with the reason.
    pub ignored: BTreeMap<String, String>,
    /// The comparison with a second file, if one was given.
    pub pair: Option<PairDescription>,
    /// Human-readable warnings and advice.
    pub notes: Vec<String>,
}

/// A summary of one metric in a results file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ColumnDescription {
    /// Whether all values are 0 or 1.
    pub binary: bool,
    /// Whether the metric was derived from predictions.
    pub derived: bool,
    /// The number of examples expected to have the metric, because their file has the column.
    pub examples: usize,
    /// The number of expected examples that have no finite value.
    pub missing: usize,
    /// The mean of the finite values, weighted if the examples have weights.
    pub mean: Option<f64>,
    /// The minimum detectable difference from another model, at the two-sided 5% level with 80%
    /// power. For 0/1 values it uses McNemar's test with the measured discordance, or an assumed
    /// 10%. For other values it is available only if a second file was given.
    pub detectable: Option<f64>,
}

/// The value of a metric that is computed over all examples.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetMetricDescription {
    /// The value for the examples that have all that the metric needs.
    pub value: f64,
    /// The number of examples that lack something.
    pub missing: usize,
    /// The number of groups, if the metric is from a group table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<usize>,
    /// For such a metric, the minimum detectable difference from the second results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detectable: Option<f64>,
}

/// A comparison of two results files.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PairDescription {
    /// Whether both files have the same examples and targets.
    pub same_set: bool,
    /// Up to five IDs that occur only in the first file.
    pub only_here: Vec<String>,
    /// Up to five IDs that occur only in the second file.
    pub only_there: Vec<String>,
    /// For each 0/1 metric, the proportion of examples that exactly one of the two models got
    /// right.
    pub discordance: BTreeMap<String, f64>,
}

impl Description {
    /// Renders the description as multi-line text for a terminal.
    pub fn render_text(&self) -> String {
        let mut out = String::new();
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "{} examples by `{}`, {} rows, {} without an answer",
            self.examples, self.id_column, self.rows, self.error_rows
        );

        for (name, metric) in &self.metrics {
            let kind = if metric.binary { "0/1" } else { "number" };
            let derived = if metric.derived { ", from predictions" } else { "" };
            let mean = metric.mean.map_or_else(|| "none".to_owned(), |mean| format!("{mean:.4}"));
            let _ = write!(out, "  {name}  {kind}{derived}, mean {mean}");
            if metric.examples < self.examples {
                let _ = write!(out, ", for {} examples", metric.examples);
            }
            if metric.missing > 0 {
                let _ = write!(out, ", {} missing", metric.missing);
            }
            let _ = writeln!(out);
            self.write_detectable_differences(&mut out, name, metric);
        }

        for (name, metric) in &self.set_metrics {
            let _ = writeln!(out, "  {name}  whole set, {:.4}", metric.value);
        }
        for (name, values) in &self.slices {
            let _ = writeln!(out, "  {name}  slice with {values} values");
        }
        for (name, reason) in &self.ignored {
            let _ = writeln!(out, "  {name}  ignored: {reason}");
        }
        for note in &self.notes {
            let _ = writeln!(out, "note: {note}");
        }

        replace_control_chars(&out)
    }

    fn write_detectable_differences(
        &self,
        out: &mut String,
        name: &str,
        metric: &ColumnDescription,
    ) {
        let Some(detectable) = metric.detectable else {
            return;
        };
        if !metric.binary {
            let _ = writeln!(out, "    smallest detectable difference: {detectable:.4}");
            return;
        }

        let measured = self.pair.as_ref().and_then(|pair| pair.discordance.get(name).copied());
        let discordance = measured.unwrap_or(ASSUMED_DISCORDANCE);
        let origin = if measured.is_some() { "measured" } else { "assumed" };
        let _ = writeln!(
            out,
            "    {} examples cannot detect a drop below {:.1} points ({origin} discordance {:.1} \
             %, level 5 %, power 80 %)",
            metric.examples,
            detectable * 100.0,
            discordance * 100.0
        );
        let one_point = 0.01;
        if let Some(needed) = mcnemar_examples(one_point, discordance, SIGNIFICANCE_LEVEL, POWER) {
            let _ = writeln!(out, "    a margin of 1 point needs about {needed} examples");
        }
    }
}
