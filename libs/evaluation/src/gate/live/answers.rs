//! Reads labelled answers as the results of an evaluation, so that a gate's rules apply to them.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::classes::true_classes;
use super::{LiveEstimate, Measurement, PromotedMetric};
use crate::gate::sample::SampleError;
use crate::results::{Missing, Results, ResultsOptions, Table, parse, quote_cells};

/// The share of the rows that may lack a value which a metric needs.
const MISSING_SHARE_MAX: f64 = 0.01;

const MISMATCH_REMEDY: &str = "send labels in the form of the answers, or name the answer's fields \
     with `capture: { columns: { y_pred: FIELD, y_score: FIELD } }`";

/// One row of traffic with its label. The fields are the roles of a results file, and null if absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct LabelledAnswer {
    pub y_true: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub y_pred: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub y_score: Value,
    /// By names such as `proba_cat`.
    #[serde(flatten)]
    pub probabilities: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub cluster_id: Value,
}

/// Returns whether the scores look like the confidence in each prediction, and so cannot be the
/// probability of class 1: that would be lower wherever class 0 is predicted.
pub fn is_confidence<'a>(answers: impl IntoIterator<Item = &'a LabelledAnswer>) -> bool {
    let (mut lowest_negative, mut highest_negative) = (f64::INFINITY, f64::NEG_INFINITY);
    let mut lowest_positive = f64::INFINITY;
    for answer in answers {
        let Some(score) = answer.y_score.as_f64() else { continue };
        let class = match &answer.y_pred {
            Value::Null => continue,
            Value::Bool(class) => Some(f64::from(u8::from(*class))),
            Value::String(text) => text.parse().ok(),
            other => other.as_f64(),
        };

        match class {
            Some(1.0) => lowest_positive = lowest_positive.min(score),
            Some(0.0 | -1.0) => {
                lowest_negative = lowest_negative.min(score);
                highest_negative = highest_negative.max(score);
            }
            _ => return true,
        }
    }
    highest_negative > lowest_positive || (lowest_negative >= 0.5 && highest_negative > 0.5)
}

/// Labelled answers in the order of their requests.
#[derive(Debug)]
pub struct LiveRows {
    table: Result<Table, String>,
    /// The number of rows that count, from the oldest.
    pub(super) len: usize,
}

impl LiveRows {
    /// Reads `answers`, the oldest first.
    pub fn new<'a>(answers: impl IntoIterator<Item = &'a LabelledAnswer>) -> Self {
        #[derive(Serialize)]
        struct Row<'a> {
            id: String,
            #[serde(flatten)]
            answer: &'a LabelledAnswer,
        }

        let mut lines = Vec::new();
        for (number, answer) in answers.into_iter().enumerate() {
            // A table sorts its examples by ID.
            let row = Row { id: format!("row-{number:07}"), answer };
            serde_json::to_writer(&mut lines, &row).expect("JSON values always serialize");
            lines.push(b'\n');
        }
        if lines.is_empty() {
            let reason = "no row has a label yet; send labels with `runyard deploy labels`";
            return Self { table: Err(reason.to_owned()), len: 0 };
        }

        let missing = Missing::DropUpTo(MISSING_SHARE_MAX);
        let options = ResultsOptions { missing, ..ResultsOptions::default() };
        let table = match parse(&[("traffic.jsonl", &lines)], &options) {
            Ok(Results::Rows(table)) => Ok(table),
            Ok(Results::Flat(_)) => Err("too few rows have a label yet".to_owned()),
            Err(error) => Err(format!("{error}; {MISMATCH_REMEDY}")),
        };
        Self { len: table.as_ref().map_or(0, Table::len), table }
    }

    /// Computes `metric` on the newest `count` rows.
    ///
    /// # Errors
    /// Says why the rows give no value, and what to do.
    pub fn estimate(&self, metric: &PromotedMetric, count: usize) -> Result<LiveEstimate, String> {
        self.measure(metric, count).map(|measured| measured.estimate())
    }

    pub(super) fn measure(
        &self,
        metric: &PromotedMetric,
        count: usize,
    ) -> Result<Measurement, String> {
        if let Some(reason) = &metric.unavailable_reason {
            return Err(reason.clone());
        }

        let table = self.table.as_ref().map_err(String::clone)?;
        let newest = self.len.saturating_sub(count)..self.len;
        if metric.classes.len() > 1
            && let [class] = true_classes(table, newest.clone())[..]
        {
            return Err(format!(
                "the newest {} labelled rows all have the class {}, but the gate's test had several; \
                 the other outcomes need labels too",
                newest.len(),
                quote_cells([class])
            ));
        }

        let measured = Measurement::of(table, (&metric.metric, metric.stat, metric.goal), newest);
        measured.map_err(|error| match error {
            SampleError::TooFew(reason) => format!("{reason}; wait for more labels"),
            SampleError::Unsuitable(reason) => format!("{}; {MISMATCH_REMEDY}", cause_of(&reason)),
        })
    }
}

/// Cuts off the remedy of a gate's message, which is about results files.
fn cause_of(reason: &str) -> &str {
    let mut depth = 0_usize;
    let end = reason.find(|character| {
        match character {
            '(' | '“' => depth += 1,
            ')' | '”' => depth = depth.saturating_sub(1),
            _ => {}
        }
        character == ';' && depth == 0
    });
    end.map_or(reason, |end| &reason[..end])
}
