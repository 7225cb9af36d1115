//! Compares a window of traffic with the gates of the models that answered it.

use std::collections::BTreeMap;

use super::Measurement;
use super::answers::LiveRows;
use super::promoted::PromotedMetric;
use crate::gate::spec::Goal;
use crate::stats::normal_quantile_upper;

/// Minimum number of rows per model. With fewer, intervals are too inexact for an alarm's error rates.
const TESTED_ROWS_MIN: usize = 100;
const YEAR_MS: f64 = 365.0 * 86_400_000.0;
/// A sliding window has about z² chances to cross a threshold z while its rows are replaced once
/// (Pickands). Alarms have thresholds of about 5.
const CHANCES_PER_WINDOW: f64 = 25.0;
/// The tail of the interval from whose width a standard error is taken.
const CENTRAL_TAIL: f64 = 0.025;

/// One metric on one window.
pub(super) struct Comparison<'a> {
    rows: &'a LiveRows,
    parts: Vec<Part<'a>>,
    span_ms: u64,
}

/// The rows of one model, measured at the class shares of its gate's test.
pub(super) struct Part<'a> {
    pub(super) metric: &'a PromotedMetric,
    pub(super) measured: Measurement,
    model: usize,
    examples: Vec<usize>,
    /// By how much the value is worse than at promotion, beyond the margin.
    shortfall: f64,
}

impl<'a> Comparison<'a> {
    /// `metrics` has the metric of each model that is judged. Returns `None` if no model's rows give a
    /// value.
    pub(super) fn of(
        rows: &'a LiveRows,
        window: &[usize],
        metrics: &BTreeMap<usize, &'a PromotedMetric>,
    ) -> Option<Self> {
        let mut by_model: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for example in window {
            by_model.entry(rows.origins[*example].model).or_default().push(*example);
        }
        by_model.retain(|_, examples| examples.len() >= TESTED_ROWS_MIN);

        let parts = by_model.into_iter().filter_map(|(model, examples)| {
            let metric = *metrics.get(&model)?;
            let measured = rows.measure_at_gate_shares(metric, &examples)?;
            let shortfall = metric.shortfall(measured.estimator.estimate())?;
            Some(Part { metric, measured, model, examples, shortfall })
        });
        let parts: Vec<Part<'a>> = parts.collect();

        let [first, last] = [window.first()?, window.last()?].map(|it| rows.origins[*it].time_ms);
        (!parts.is_empty()).then_some(Self { rows, parts, span_ms: last.saturating_sub(first) })
    }

    /// Returns whether the models fall significantly short of their margins. Half of `rate` is spread
    /// over the looks, of which this one has `share_of_look`, and half over each year of traffic.
    pub(super) fn has_fallen(&self, rate: f64, share_of_look: f64) -> bool {
        let shortfall = self.mean(|part| part.shortfall);
        if shortfall <= 0.0 {
            return false;
        }

        // Only the live error changes as the window slides.
        let (gate, live) = self.errors(CENTRAL_TAIL);
        let chances = 1.0 + CHANCES_PER_WINDOW * (live / gate.hypot(live)).powi(2).min(1.0);
        let share_of_year = (self.span_ms as f64 / YEAR_MS).min(1.0) / chances;

        let (gate, live) = self.errors(rate / 2.0 * (share_of_look + share_of_year));
        shortfall > gate.hypot(live)
    }

    /// Averages a figure over the models, by their numbers of rows.
    pub(super) fn mean(&self, figure: impl Fn(&Part<'a>) -> f64) -> f64 {
        self.parts.iter().map(|part| self.share(part) * figure(part)).sum()
    }

    pub(super) fn models_beyond_margin(&self) -> Vec<usize> {
        self.parts.iter().filter(|part| part.shortfall > 0.0).map(|part| part.model).collect()
    }

    /// Returns the rows that were compared, the oldest first.
    pub(super) fn examples(&self) -> Vec<usize> {
        let mut examples: Vec<usize> =
            self.parts.iter().flat_map(|part| &part.examples).copied().collect();
        examples.sort_unstable();
        examples
    }

    fn share(&self, part: &Part<'a>) -> f64 {
        let total: u64 = self.parts.iter().map(|part| part.measured.examples).sum();
        part.measured.examples as f64 / total as f64
    }

    /// Returns how much of the shortfall the gates' and the traffic's sampling errors can each explain,
    /// except with probability `tail`.
    fn errors(&self, tail: f64) -> (f64, f64) {
        let z = normal_quantile_upper(tail);
        // The gates may have had the same examples, so their errors need not cancel.
        let gate = self.mean(|part| part.metric.gate_error(z));

        let squares = self.parts.iter().map(|part| {
            let mut error = part.measured.error(part.metric.goal == Goal::Max, tail);
            if self.parts.len() > 1 {
                // The metric's range cuts off a small part's interval, but not that of a sum of many.
                error = error.max(z * part.measured.estimator.se(CENTRAL_TAIL));
            }
            (self.share(part) * error).powi(2)
        });
        (gate, (squares.sum::<f64>() * self.models_per_key()).sqrt())
    }

    /// Returns how many of the models have answered a typical key. They may all repeat one mistake.
    fn models_per_key(&self) -> f64 {
        let Some(keys) = self.rows.keys() else { return 1.0 };
        let mut pairs: Vec<(u32, usize)> = Vec::new();
        for part in &self.parts {
            pairs.extend(part.examples.iter().map(|example| (keys[*example], part.model)));
        }
        pairs.sort_unstable();
        pairs.dedup();

        let squares: usize = pairs.chunk_by(|a, b| a.0 == b.0).map(|key| key.len().pow(2)).sum();
        squares as f64 / pairs.len() as f64
    }
}
