//! Compares the classes of the traffic's labels with those of the gate's test.

use std::collections::BTreeSet;
use std::ops::Range;

use runyard_types::SetMetric;
use serde_json::Value;

use super::{LabelledAnswer, PromotedMetric};
use crate::results::{Table, is_among_classes, quote_cells};

/// With more different labels than this, they are answers or quantities, and new ones are ordinary.
const CLASSES_MAX: usize = 1000;
/// Unexpected labels are left out while fewer than one in this many rows have one.
const STRAY_LABEL_RATIO: usize = 100;
/// The metrics of single examples that take labels as classes.
const CLASS_METRICS: [&str; 4] = ["accuracy", "correct", "brier", "log_loss"];

/// Returns the sorted classes of the gate's test, or none unless `metric` judges a choice among a few.
pub(super) fn tested_classes(table: &Table, metric: &str) -> Vec<String> {
    let judges_classes = match SetMetric::parse(metric) {
        Some(metric) => !matches!(metric, SetMetric::Rmse | SetMetric::R2),
        None => CLASS_METRICS.iter().any(|name| name.eq_ignore_ascii_case(metric)),
    };
    let classes = true_classes(table, 0..table.len());
    let are_few = classes.len() <= CLASSES_MAX.min(table.len() / 2);
    classes.into_iter().filter(|_| judges_classes && are_few).map(str::to_owned).collect()
}

/// Returns the classes of the examples' labels, sorted, or none unless each row has one.
pub(super) fn true_classes(table: &Table, examples: Range<usize>) -> Vec<&str> {
    let Some(predictions) = table.predictions().ok().filter(|it| !it.multi_label) else {
        return Vec::new();
    };
    let Some(truth) = &predictions.truth else { return Vec::new() };

    let rows = examples.flat_map(|example| predictions.rows_of(example));
    let numbers: BTreeSet<u32> = rows.filter_map(|row| truth.get(row)).flatten().copied().collect();
    numbers.into_iter().map(|number| predictions.classes[number as usize].as_str()).collect()
}

/// The labels of classes that the gate's test never had.
#[derive(Debug)]
pub struct UnexpectedLabels<'a> {
    classes: &'a [String],
    labels: BTreeSet<String>,
    rows: usize,
    /// Whether they are so few that the metrics are computed without them.
    pub are_left_out: bool,
}

impl<'a> UnexpectedLabels<'a> {
    /// Returns `None` if `answers` have none.
    pub fn find<'b>(
        metrics: &'a [PromotedMetric],
        answers: impl IntoIterator<Item = &'b LabelledAnswer>,
    ) -> Option<Self> {
        let classes = &metrics.iter().find(|metric| !metric.classes.is_empty())?.classes;
        let labels: Vec<String> = answers.into_iter().map(label_text).collect();
        let unexpected = labels.iter().filter(|label| !is_among_classes(label, classes));
        let unexpected: Vec<String> = unexpected.cloned().collect();

        let rows = unexpected.len();
        let are_left_out = rows * STRAY_LABEL_RATIO < labels.len();
        (rows > 0).then(|| Self {
            classes,
            labels: unexpected.into_iter().collect(),
            rows,
            are_left_out,
        })
    }

    /// Returns whether the metrics are computed without this row.
    pub fn leaves_out(&self, answer: &LabelledAnswer) -> bool {
        self.are_left_out && !is_among_classes(&label_text(answer), self.classes)
    }

    /// Names and counts the labels, with the remedy.
    pub fn describe(&self) -> String {
        format!(
            "the gate's test has the classes {}, but not {} (rows with such a label: {}{}); correct \
             the labels with `runyard deploy labels`",
            quote_cells(self.classes),
            quote_cells(&self.labels),
            self.rows,
            if self.are_left_out { ", left out" } else { "" }
        )
    }
}

fn label_text(answer: &LabelledAnswer) -> String {
    match &answer.y_true {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
