//! Histograms of durations with fixed buckets.

const BOUND_COUNT: usize = 14;
/// Bucket upper bounds in seconds, from the latency of an idle cluster up to a week.
const LONG_BOUNDS: [f64; BOUND_COUNT] = [
    0.01, 0.1, 1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3_600.0, 14_400.0, 43_200.0, 86_400.0,
    259_200.0, 604_800.0,
];
/// Bucket upper bounds in seconds for fast operations.
const SHORT_BOUNDS: [f64; BOUND_COUNT] =
    [0.000_1, 0.000_3, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0, 30.0];

/// A histogram of durations: a count per bucket, and the sum.
#[derive(Debug, Clone)]
pub struct Histogram {
    bounds: &'static [f64; BOUND_COUNT],
    /// Non-cumulative count per bucket. The last counts durations above all bounds.
    counts: [u64; BOUND_COUNT + 1],
    sum_seconds: f64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { bounds: &LONG_BOUNDS, counts: Default::default(), sum_seconds: 0.0 }
    }
}

impl Histogram {
    /// Creates a histogram for operations that usually take less than a second.
    pub fn for_short_durations() -> Self {
        Self { bounds: &SHORT_BOUNDS, ..Self::default() }
    }

    /// Records one duration.
    pub fn add(&mut self, seconds: f64) {
        self.counts[self.bounds.partition_point(|bound| *bound < seconds)] += 1;
        self.sum_seconds += seconds;
    }

    /// Returns each upper bound with its cumulative count.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let bounds = self.bounds.iter().copied().chain([f64::INFINITY]);
        bounds.zip(self.counts).scan(0, |cumulative, (bound, count)| {
            *cumulative += count;
            Some((bound, *cumulative))
        })
    }

    /// Returns the number of recorded durations.
    pub(crate) fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the recorded durations.
    pub(crate) fn sum_seconds(&self) -> f64 {
        self.sum_seconds
    }
}
