//! Counts a deployment's answered rows by period, and keeps bounded samples of the labelled ones.

use std::collections::{BTreeMap, BTreeSet};

use runyard_evaluation::gate::{LabelledAnswer, LiveSample, PromotedMetric, TESTED_ROWS_MAX};

/// Maximum number of periods in a series, apart from a partial one at each end.
const PERIODS_MAX: u64 = 30;
/// The size of the sample from which a period's value is estimated.
const PERIOD_ROWS_MAX: usize = 4000;
const DAY_SECONDS: u64 = 86_400;
/// The lengths that a period may have, below a whole number of days.
const PERIOD_SECONDS: [u64; 11] = [1, 2, 5, 15, 60, 300, 900, 3600, 10_800, 21_600, 43_200];

/// The answered rows of one period.
#[derive(Debug)]
pub(super) struct Period {
    pub(super) rows: u64,
    /// Leaves out the rows that only have the default label.
    pub(super) labelled_rows: u64,
    /// The indexes of the models that answered.
    pub(super) models: BTreeSet<usize>,
    pub(super) sample: LiveSample,
}

#[derive(Debug)]
pub(super) struct Series<'a> {
    metrics: &'a [PromotedMetric],
    pub(super) period_ms: u64,
    /// The periods, by start time.
    pub(super) periods: BTreeMap<u64, Period>,
    /// The rows that can raise an alarm.
    pub(super) tested: LiveSample,
    /// The labelled rows whose answers have no recognized field.
    pub(super) unanswered_rows: u64,
    /// The rows that are old enough, but are left out until labels are sent again.
    pub(super) waiting_rows: u64,
    /// Whether a model's scores are left out, because they look like its confidence.
    pub(super) has_confidence: bool,
}

impl<'a> Series<'a> {
    /// Creates a series for rows that span this much time.
    pub(super) fn new(metrics: &'a [PromotedMetric], span_ms: u64) -> Self {
        let seconds_min = span_ms.div_ceil(1000 * PERIODS_MAX);
        let seconds = PERIOD_SECONDS.into_iter().find(|seconds| *seconds >= seconds_min);
        let seconds = seconds.unwrap_or_else(|| seconds_min.next_multiple_of(DAY_SECONDS));
        Self {
            metrics,
            period_ms: seconds * 1000,
            periods: BTreeMap::new(),
            tested: LiveSample::new(metrics, TESTED_ROWS_MAX),
            unanswered_rows: 0,
            waiting_rows: 0,
            has_confidence: false,
        }
    }

    /// Adds an answered row to its period. `labelled` is the row as results, if its label is known.
    pub(super) fn add_to_period(
        &mut self,
        time_ms: u64,
        model: usize,
        labelled: Option<LabelledAnswer>,
        has_stored_label: bool,
    ) {
        let period = self.periods.entry(time_ms - time_ms % self.period_ms).or_insert_with(|| {
            let sample = LiveSample::new(self.metrics, PERIOD_ROWS_MAX);
            Period { rows: 0, labelled_rows: 0, models: BTreeSet::new(), sample }
        });
        period.rows += 1;
        period.models.insert(model);
        if let Some(answer) = labelled {
            period.labelled_rows += u64::from(has_stored_label);
            period.sample.add(time_ms, model, answer);
        }
    }

    /// Returns whether any value is estimated from a part of its rows.
    pub(super) fn is_sampled(&self) -> bool {
        !self.tested.is_complete() || self.periods.values().any(|it| !it.sample.is_complete())
    }
}
