//! Keeps a bounded sample of a model's captured rows.

use std::collections::BTreeMap;

use runyard_capture::Value;
use runyard_checks::COMPARED_REQUESTS_MAX;
use runyard_evaluation::gate::{LabelledAnswer, TESTED_ROWS_MAX};

/// The most periods of a series, apart from a partial one at each end.
const PERIODS_MAX: u64 = 30;
/// The most labelled rows from which a period's value is estimated.
const PERIOD_ROWS_MAX: usize = 2000;
const DAY_SECONDS: u64 = 86_400;
/// The lengths that a period may have, below a whole number of days.
const PERIOD_SECONDS: [u64; 11] = [1, 2, 5, 15, 60, 300, 900, 3600, 10_800, 21_600, 43_200];

/// A row's time in milliseconds, and a number that tells apart the rows of one time.
pub(super) type RowOrder = (u64, u64);

/// The `LIMIT` items that have the highest ranks.
#[derive(Debug)]
pub(super) struct Highest<T, const LIMIT: usize>(BTreeMap<RowOrder, T>);

impl<T, const LIMIT: usize> Default for Highest<T, LIMIT> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T, const LIMIT: usize> Highest<T, LIMIT> {
    pub(super) fn would_keep(&self, rank: RowOrder) -> bool {
        self.0.len() < LIMIT || self.0.first_key_value().is_some_and(|(lowest, _)| rank > *lowest)
    }

    pub(super) fn offer(&mut self, rank: RowOrder, item: impl FnOnce() -> T) {
        if self.would_keep(rank) {
            self.0.insert(rank, item());
        }
        if self.0.len() > LIMIT {
            self.0.pop_first();
        }
    }

    pub(super) fn highest_rank(&self) -> Option<RowOrder> {
        self.0.last_key_value().map(|(rank, _)| *rank)
    }

    /// Returns the items, the lowest rank first.
    pub(super) fn items(&self) -> impl Iterator<Item = &T> {
        self.0.values()
    }
}

/// The inputs of one row.
#[derive(Debug)]
pub(super) struct RequestRow {
    /// Whether it is a later row of a batch.
    pub(super) continues_batch: bool,
    /// The values of the watched fields.
    pub(super) values: Vec<Value>,
}

/// The answered rows of one period.
#[derive(Debug, Default)]
pub(super) struct Period {
    pub(super) rows: u64,
    pub(super) labelled_rows: u64,
    pub(super) sample: Highest<LabelledAnswer, PERIOD_ROWS_MAX>,
}

#[derive(Debug, Default)]
pub(super) struct TrafficSample {
    pub(super) period_ms: u64,
    /// By their starts.
    pub(super) periods: BTreeMap<u64, Period>,
    pub(super) newest_labelled: Highest<LabelledAnswer, TESTED_ROWS_MAX>,
    pub(super) newest_requests: Highest<RequestRow, COMPARED_REQUESTS_MAX>,
    /// The labelled rows whose answers have no recognized field.
    pub(super) unanswered_rows: u64,
}

impl TrafficSample {
    /// Creates a sample for rows that span this much time.
    pub(super) fn new(span_ms: u64) -> Self {
        let seconds_min = span_ms.div_ceil(1000 * PERIODS_MAX);
        let seconds = PERIOD_SECONDS.into_iter().find(|seconds| *seconds >= seconds_min);
        let seconds = seconds.unwrap_or_else(|| seconds_min.next_multiple_of(DAY_SECONDS));
        Self { period_ms: seconds * 1000, ..Self::default() }
    }

    /// Adds a row that has an answer. `labelled` gives it as results, if it has a label.
    pub(super) fn add_answer(
        &mut self,
        order: RowOrder,
        labelled: Option<impl Fn() -> LabelledAnswer>,
    ) {
        let (time_ms, number) = order;
        let period = self.periods.entry(time_ms - time_ms % self.period_ms).or_default();
        period.rows += 1;
        let Some(labelled) = labelled else { return };

        // Multiples of the golden ratio are spread evenly, and follow no batch's rhythm.
        let scattered = period.labelled_rows.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        period.labelled_rows += 1;
        period.sample.offer((scattered, number), &labelled);
        self.newest_labelled.offer(order, &labelled);
    }
}
