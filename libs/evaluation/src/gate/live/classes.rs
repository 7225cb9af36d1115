//! Compares the classes of the traffic's labels with those of the gate's test.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use runyard_types::SetMetric;
use serde_json::Value;

use super::{LabelledAnswer, PromotedMetric};
use crate::results::{Table, class_index, quote_cells};

/// With more different labels than this, they are answers or quantities, and new ones are ordinary.
const CLASSES_MAX: usize = 1000;
/// Unexpected labels are left out while fewer than one in this many rows have one.
const STRAY_LABEL_RATIO: f64 = 100.0;
/// The metrics of single examples that take labels as classes.
const CLASS_METRICS: [&str; 4] = ["accuracy", "correct", "brier", "log_loss"];
/// The classes with fewer rows than this in a window are weighted as one.
const CLASS_ROWS_MIN: usize = 20;
/// Maximum factor by which fewer than `CLASS_ROWS_MIN` rows are upweighted.
const FEW_ROWS_FACTOR_MAX: f64 = 3.0;

/// The examples of one class.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ClassTotal {
    pub(super) examples: usize,
    weight: f64,
}

/// Returns the sorted classes of the gate's test and their shares, or none unless `metric` judges a
/// choice among a few.
pub(super) fn tested_classes(table: &Table, metric: &str) -> (Vec<String>, Vec<f64>) {
    let judges_classes = match SetMetric::parse(metric) {
        Some(metric) => metric.judges_classes(),
        None => CLASS_METRICS.iter().any(|name| name.eq_ignore_ascii_case(metric)),
    };
    let totals = class_totals(table, &Vec::from_iter(0..table.len()), |_| 1.0);
    let are_few = totals.len() <= CLASSES_MAX.min(table.len() / 2);
    let all: f64 = totals.values().map(|total| total.weight).sum();
    let classes = totals.into_iter().filter(|_| judges_classes && are_few);
    classes.map(|(class, total)| (class.to_owned(), total.weight / all)).unzip()
}

/// Returns the class of the example's label, unless labels are lists or quantities.
pub(super) fn class_of(table: &Table, example: usize) -> Option<&str> {
    let predictions = table.predictions().ok().filter(|it| !it.multi_label)?;
    let truth = predictions.truth.as_ref()?;
    let class = predictions.rows_of(example).find_map(|row| truth.get(row))?.first()?;
    Some(predictions.classes[*class as usize].as_str())
}

pub(super) fn class_totals<'a>(
    table: &'a Table,
    examples: &[usize],
    weight_of: impl Fn(usize) -> f64,
) -> BTreeMap<&'a str, ClassTotal> {
    let mut totals: BTreeMap<&str, ClassTotal> = BTreeMap::new();
    for example in examples {
        let Some(class) = class_of(table, *example) else { continue };
        let total = totals.entry(class).or_default();
        total.examples += 1;
        total.weight += weight_of(*example);
    }
    totals
}

/// Returns the factors for the weights that give the classes their shares in the gate's test. A class
/// that the test lacked keeps its share. Returns `None` if a few rows would decide the metric.
pub(super) fn class_factors<'a>(
    metric: &PromotedMetric,
    totals: &BTreeMap<&'a str, ClassTotal>,
) -> Option<BTreeMap<&'a str, f64>> {
    let known = totals.iter().filter_map(|(class, total)| {
        Some((*class, *total, *metric.class_shares.get(class_index(class, &metric.classes)?)?))
    });
    let known: Vec<(&str, ClassTotal, f64)> = known.collect();
    let scale = known.iter().map(|(_, total, _)| total.weight).sum::<f64>()
        / known.iter().map(|(_, _, share)| share).sum::<f64>();

    let (mut small, mut small_share) = (ClassTotal::default(), 0.0_f64);
    for (_, total, share) in known.iter().filter(|(_, it, _)| it.examples < CLASS_ROWS_MIN) {
        small.examples += total.examples;
        small.weight += total.weight;
        small_share += share;
    }
    let small_factor = scale * small_share / small.weight;
    if (1..CLASS_ROWS_MIN).contains(&small.examples) && small_factor > FEW_ROWS_FACTOR_MAX {
        return None;
    }

    let factors = known.into_iter().map(|(class, total, share)| {
        let is_small = total.examples < CLASS_ROWS_MIN;
        (class, if is_small { small_factor } else { scale * share / total.weight })
    });
    Some(factors.collect())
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
        Self::find_weighted(metrics, answers.into_iter().map(|answer| (answer, 1.0)))
    }

    pub(super) fn find_weighted<'b>(
        metrics: &'a [PromotedMetric],
        answers: impl Iterator<Item = (&'b LabelledAnswer, f64)>,
    ) -> Option<Self> {
        let classes = &metrics.iter().find(|metric| !metric.classes.is_empty())?.classes;
        let (mut labels, mut rows, mut all_rows) = (BTreeSet::new(), 0.0_f64, 0.0_f64);
        for (answer, weight) in answers {
            all_rows += weight;
            let label = label_text(&answer.y_true);
            if class_index(&label, classes).is_none() {
                rows += weight;
                labels.insert(label.into_owned());
            }
        }

        let are_left_out = rows * STRAY_LABEL_RATIO < all_rows;
        let rows = rows.round() as usize;
        (rows > 0).then_some(Self { classes, labels, rows, are_left_out })
    }

    /// Returns whether the metrics are computed without this row.
    pub fn leaves_out(&self, answer: &LabelledAnswer) -> bool {
        self.are_left_out && class_index(&label_text(&answer.y_true), self.classes).is_none()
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

pub(super) fn label_text(label: &Value) -> Cow<'_, str> {
    label.as_str().map_or_else(|| Cow::Owned(label.to_string()), Cow::Borrowed)
}
