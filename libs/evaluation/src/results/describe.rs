//! Describes how a results file is interpreted, so that users can check it before spending GPU
//! hours.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::error::format_first_five_ids;
use super::grouping::looks_grouped;
use super::table::{Origin, Table};
use crate::stats::{MeanSummary, mcnemar_examples, mcnemar_mde, mean_mde};

/// The discordance rate assumed when there is no second model to measure it against.
const ASSUMED_DISCORDANCE: f64 = 0.10;
/// The two-sided significance level and the power used for detectable-effect and sample-size
/// estimates.
pub(crate) const LEVEL: f64 = 0.05;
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
    /// The mean of the finite values.
    pub mean: Option<f64>,
    /// The minimum detectable difference from another model, at the two-sided 5% level with 80%
    /// power. For 0/1 values it uses McNemar's test with the measured discordance, or an assumed
    /// 10%. For other values it is available only if a second file was given.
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

impl Table {
    /// Summarizes the table, optionally comparing it with a second model's results.
    pub fn describe(&self, other: Option<&Table>) -> Description {
        let pair = other.map(|other| self.pair(other));
        let metrics = self
            .metrics()
            .keys()
            .map(|name| (name.clone(), self.describe_metric(name, other, pair.as_ref())))
            .collect();
        Description {
            examples: self.len(),
            rows: self.notes.rows,
            error_rows: self.notes.error_rows,
            id_column: self.notes.id_column.clone(),
            set_digest: self.set_digest().to_string(),
            metrics,
            slices: self
                .slices
                .iter()
                .map(|(name, values)| (name.clone(), values.iter().collect::<BTreeSet<_>>().len()))
                .collect(),
            ignored: self.notes.ignored.clone(),
            notes: self.advice(pair.as_ref()),
            pair,
        }
    }

    fn describe_metric(
        &self,
        name: &str,
        other: Option<&Table>,
        pair: Option<&PairDescription>,
    ) -> ColumnDescription {
        let metric = &self.metrics[name];
        let finite: Vec<f64> = metric.values.iter().copied().filter(|v| v.is_finite()).collect();
        let examples = (0..self.len()).filter(|example| metric.is_asked(*example)).count();
        let detectable = if metric.binary {
            let measured = pair.and_then(|pair| pair.discordance.get(name).copied());
            let discordance = measured.unwrap_or(ASSUMED_DISCORDANCE);
            mcnemar_mde(finite.len() as u64, discordance, LEVEL, POWER)
        } else {
            other
                .filter(|other| other.ids == self.ids)
                .and_then(|other| other.metrics.get(name))
                .and_then(|other| {
                    let differences: Vec<f64> =
                        metric.values.iter().zip(&other.values).map(|(a, b)| a - b).collect();
                    let summary = MeanSummary::of(&differences)?;
                    let usable = summary.n >= 2 && summary.sd.is_finite();
                    usable.then(|| mean_mde(summary.se(), summary.n as f64 - 1.0, LEVEL, POWER))
                })
        };
        ColumnDescription {
            binary: metric.binary,
            derived: metric.origin == Origin::Predictions,
            examples,
            missing: examples - finite.len(),
            mean: MeanSummary::of(&finite).map(|summary| summary.mean),
            detectable,
        }
    }

    fn pair(&self, other: &Table) -> PairDescription {
        let alone = |a: &Table, b: &Table| -> Vec<String> {
            a.ids.iter().filter(|id| b.ids.binary_search(id).is_err()).take(5).cloned().collect()
        };
        let mut discordance = BTreeMap::new();
        if self.ids == other.ids {
            for (name, metric) in self.metrics.iter().filter(|(_, metric)| metric.binary) {
                if let Some(theirs) = other.metrics.get(name).filter(|theirs| theirs.binary) {
                    let pairs = metric.values.iter().zip(&theirs.values);
                    let differing = pairs.filter(|(a, b)| a != b).count();
                    discordance.insert(name.clone(), differing as f64 / self.len() as f64);
                }
            }
        }
        PairDescription {
            same_set: self.set_digest() == other.set_digest(),
            only_here: alone(self, other),
            only_there: alone(other, self),
            discordance,
        }
    }

    fn advice(&self, pair: Option<&PairDescription>) -> Vec<String> {
        let mut notes = Vec::new();
        if self.metrics.is_empty() {
            notes.push(
                "no metrics found: add a numeric or boolean column, or y_true and y_pred"
                    .to_owned(),
            );
        }
        if self.len() < 2 {
            notes.push("an evaluation set with a single example cannot be tested".to_owned());
        }
        if let Some(groups) = looks_grouped(&self.ids).filter(|_| self.clusters.is_none()) {
            notes.push(format!(
                "the ids appear to form {groups} groups; if examples in a group are correlated, add a \
                 cluster_id column, or intervals will be too narrow"
            ));
        }
        if self.targets.is_none() {
            notes.push(
                "no y_true, target, label or target_hash column: only ids can be used to check that two \
                 models were scored against the same targets"
                    .to_owned(),
            );
        }
        if self.notes.seeds.len() > 1 {
            notes.push(format!(
                "{} seeds: their mean is tested, and the interval covers variation between examples, not \
                 between seeds",
                self.notes.seeds.len()
            ));
        }
        if let Some(pair) = pair.filter(|pair| !pair.same_set) {
            notes.push(if pair.only_here.is_empty() && pair.only_there.is_empty() {
                "the two files have the same ids but different targets".to_owned()
            } else {
                format!(
                    "the two files have different examples; only in this file: {}; only in the other: {}",
                    list(&pair.only_here),
                    list(&pair.only_there)
                )
            });
        }
        notes
    }
}

fn list(ids: &[String]) -> String {
    if ids.is_empty() { "none".to_owned() } else { format_first_five_ids(ids) }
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
        for (name, values) in &self.slices {
            let _ = writeln!(out, "  {name}  slice with {values} values");
        }
        for (name, reason) in &self.ignored {
            let _ = writeln!(out, "  {name}  ignored: {reason}");
        }
        for note in &self.notes {
            let _ = writeln!(out, "note: {note}");
        }
        crate::gate::replace_control_chars(&out)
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
        let how = if measured.is_some() { "measured" } else { "assumed" };
        let _ = writeln!(
            out,
            "    {} examples cannot detect a drop below {:.1} points ({how} discordance {:.1} %, level 5 %, \
             power 80 %)",
            metric.examples,
            detectable * 100.0,
            discordance * 100.0
        );
        if let Some(needed) = mcnemar_examples(0.01, discordance, LEVEL, POWER) {
            let _ = writeln!(out, "    a margin of 1 point needs about {needed} examples");
        }
    }
}
