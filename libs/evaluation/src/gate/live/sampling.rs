//! Keeps a weighted sample of labelled traffic, in which rare outcomes keep all their rows.

use std::collections::{BTreeMap, BinaryHeap};

use serde_json::Value;

use super::answers::{LabelledAnswer, LiveRows, RowOrigin};
use super::classes::{UnexpectedLabels, label_text};
use super::promoted::PromotedMetric;
use crate::results::class_index;

/// With more classes than this, a stratum for each would leave the common ones too few rows.
const STRATIFIED_CLASSES_MAX: usize = 20;

/// A sample of a deployment's labelled rows, which grows with the logarithm of their number.
///
/// Each class has two strata: its right and its wrong answers. A stratum keeps all its newest rows
/// and a decreasing share of older ones, so that short and long windows are both precise.
#[derive(Debug, Clone)]
pub struct LiveSample {
    classes: Vec<String>,
    size: usize,
    /// By the label's class, and whether it was predicted.
    strata: BTreeMap<(Option<usize>, bool), Stratum>,
    added: u64,
}

#[derive(Debug, Clone, Default)]
struct Stratum {
    rows: Vec<Row>,
    added: u64,
    /// The number of rows after the last thinning.
    thinned_len: usize,
}

#[derive(Debug, Clone)]
struct Row {
    /// The time in milliseconds, and a serial number.
    order: (u64, u64),
    model: usize,
    answer: LabelledAnswer,
}

impl LiveSample {
    /// Creates a sample for `metrics` that is complete up to `size` rows.
    pub fn new(metrics: &[PromotedMetric], size: usize) -> Self {
        let mut classes = metrics.iter().map(|metric| &metric.classes);
        let classes = classes.find(|it| (1..=STRATIFIED_CLASSES_MAX).contains(&it.len()));
        let classes = classes.cloned().unwrap_or_default();
        Self { classes, size, strata: BTreeMap::new(), added: 0 }
    }

    /// Adds a row that the model with this index answered. Rows may come in any order.
    pub fn add(&mut self, time_ms: u64, model: usize, answer: LabelledAnswer) {
        let class_of = |value: &Value| class_index(&label_text(value), &self.classes);
        let class = class_of(&answer.y_true);
        let is_right = class.is_some()
            && (answer.y_true == answer.y_pred || class == class_of(&answer.y_pred));

        self.added += 1;
        let quota = self.quota();
        let stratum = self.strata.entry((class, is_right)).or_default();
        stratum.added += 1;
        stratum.rows.push(Row { order: (time_ms, self.added), model, answer });
        if stratum.rows.len() / 2 > quota.max(stratum.thinned_len) {
            stratum.rows = stratum.select(quota).into_iter().map(|(row, _)| row.clone()).collect();
            stratum.thinned_len = stratum.rows.len();
        }
    }

    /// Returns the rows that are held, in no order and without their weights.
    #[cfg(test)]
    pub(super) fn answers(&self) -> impl Iterator<Item = &LabelledAnswer> {
        self.held_rows().map(|row| &row.answer)
    }

    /// Returns the time of the newest row.
    pub fn newest_ms(&self) -> Option<u64> {
        self.held_rows().map(|row| row.order.0).max()
    }

    /// Returns whether the sample has every row that was added.
    pub fn is_complete(&self) -> bool {
        self.strata.values().all(|stratum| stratum.added <= self.quota() as u64)
    }

    /// Finds the labels of classes that the gate's test never had.
    pub fn unexpected_labels<'a>(
        &self,
        metrics: &'a [PromotedMetric],
    ) -> Option<UnexpectedLabels<'a>> {
        let answers = self.weighted_rows().map(|(row, weight)| (&row.answer, weight));
        UnexpectedLabels::find_weighted(metrics, answers)
    }

    /// Reads the sample without the rows that `unexpected` leaves out.
    pub fn rows(&self, unexpected: Option<&UnexpectedLabels<'_>>) -> LiveRows {
        let mut rows = Vec::from_iter(self.weighted_rows());
        rows.retain(|(row, _)| !unexpected.is_some_and(|it| it.leaves_out(&row.answer)));
        rows.sort_by_key(|(row, _)| row.order);

        LiveRows::read(rows.into_iter().map(|(row, weight)| {
            (row.answer.clone(), RowOrigin { time_ms: row.order.0, model: row.model, weight })
        }))
    }

    /// Returns how many of its newest rows each stratum keeps. This never grows.
    fn quota(&self) -> usize {
        let parts = if self.added > self.size as u64 { self.strata.len().max(1) } else { 1 };
        (self.size / parts).max(2)
    }

    fn held_rows(&self) -> impl Iterator<Item = &Row> {
        self.strata.values().flat_map(|stratum| &stratum.rows)
    }

    fn weighted_rows(&self) -> impl Iterator<Item = (&Row, f64)> {
        let quota = self.quota();
        self.strata.values().flat_map(move |stratum| stratum.select(quota))
    }
}

impl Stratum {
    /// Selects each row whose rank is among the `quota` lowest up to its age. Its weight is the
    /// inverse of that chance (Cohen's historic inverse probability). A row that is not selected never
    /// will be, and has no effect on the others.
    fn select(&self, quota: usize) -> Vec<(&Row, f64)> {
        let mut rows = Vec::from_iter(&self.rows);
        rows.sort_by_key(|row| row.order);

        let mut lowest_ranks: BinaryHeap<u64> = BinaryHeap::new();
        let mut selected: Vec<(&Row, f64)> = Vec::new();
        for row in rows.into_iter().rev() {
            let rank = random_rank(row.order.1);
            let is_full = lowest_ranks.len() >= quota;
            let threshold = lowest_ranks.peek().copied().filter(|_| is_full).unwrap_or(u64::MAX);
            if rank <= threshold {
                selected.push((row, u64::MAX as f64 / threshold as f64));
                lowest_ranks.push(rank);
                if is_full {
                    lowest_ranks.pop();
                }
            }
        }

        // The number of rows that were left out is known, so the weights can add up exactly.
        let left_out = self.added as f64 - selected.len() as f64;
        let estimated: f64 = selected.iter().map(|(_, weight)| weight - 1.0).sum();
        if estimated > 0.0 {
            for (_, weight) in &mut selected {
                *weight = 1.0 + (*weight - 1.0) * left_out / estimated;
            }
        }
        selected
    }
}

/// Returns the output of SplitMix64 with this serial number.
fn random_rank(number: u64) -> u64 {
    let bits = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
