//! A device's utilization over a sliding time window.
//!
//! Invariant: no clock and no I/O. The state has a bounded size however long the window is. Time
//! for which the driver reports nothing counts as neither busy nor idle.

use std::collections::VecDeque;

use runyard_types::{DurationMs, TimestampMs};

use crate::DeviceSample;

/// Number of equal buckets per window, not counting the current partial one.
const BUCKETS: u64 = 30;
/// Minimum fraction of the window that must have been observed to report a value.
const OBSERVED_MIN: f64 = 0.9;
/// A longer interval between two samples counts as unobserved.
const GAP_MS_MAX: u64 = 10_000;

/// A device's utilization over the last `span`.
#[derive(Debug, Clone)]
pub struct UtilizationWindow {
    span: DurationMs,
    first_sample_at: Option<TimestampMs>,
    last_sample_at: TimestampMs,
    buckets: VecDeque<UtilizationBucket>,
}

#[derive(Debug, Clone, Default)]
struct UtilizationBucket {
    number: u64,
    busy_ms: f64,
    observed_ms: f64,
}

impl UtilizationWindow {
    /// Creates an empty window of length `span`.
    pub fn new(span: DurationMs) -> Self {
        Self {
            span,
            first_sample_at: None,
            last_sample_at: TimestampMs(0),
            buckets: VecDeque::new(),
        }
    }

    /// Adds a sample, unless it is no newer than the last one.
    pub fn add(&mut self, sample: &DeviceSample) {
        if sample.at <= self.last_sample_at {
            return;
        }

        let gap_ms = sample.at.since(self.last_sample_at).0;
        self.last_sample_at = sample.at;
        let first_sample_at = *self.first_sample_at.get_or_insert(sample.at);
        let number = sample.at.since(first_sample_at).0 / (self.span.0 / BUCKETS).max(1);
        while self.buckets.front().is_some_and(|bucket| bucket.number + BUCKETS < number) {
            self.buckets.pop_front();
        }

        let Some(ratio) = sample.utilization_ratio else { return };
        if gap_ms > GAP_MS_MAX {
            return;
        }

        if self.buckets.back().is_none_or(|bucket| bucket.number < number) {
            self.buckets.push_back(UtilizationBucket { number, ..UtilizationBucket::default() });
        }
        if let Some(bucket) = self.buckets.back_mut() {
            bucket.busy_ms += ratio * gap_ms as f64;
            bucket.observed_ms += gap_ms as f64;
        }
    }

    /// Returns the fraction of the window in which a kernel was running, from 0 to 1. Returns
    /// `None` until one full window has elapsed, or if too little of it was observed.
    pub fn busy_ratio(&self) -> Option<f64> {
        let has_elapsed = self
            .first_sample_at
            .is_some_and(|first_sample_at| self.last_sample_at.since(first_sample_at) >= self.span);
        let sum = |read: fn(&UtilizationBucket) -> f64| self.buckets.iter().map(read).sum::<f64>();
        let observed_ms = sum(|bucket| bucket.observed_ms);
        let is_known = has_elapsed && observed_ms >= OBSERVED_MIN * self.span.0 as f64;
        is_known.then(|| sum(|bucket| bucket.busy_ms) / observed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPAN: u64 = 600;

    /// Returns a window fed with one sample per second, with the given utilization ratios.
    fn read(ratios: impl IntoIterator<Item = Option<f64>>) -> UtilizationWindow {
        let mut recent = UtilizationWindow::new(DurationMs(SPAN * 1_000));
        for (second, ratio) in (0..).zip(ratios) {
            let at = TimestampMs(5_000 + second * 1_000);
            recent.add(&DeviceSample { at, utilization_ratio: ratio, ..DeviceSample::default() });
        }
        recent
    }

    fn seconds(ratio: Option<f64>, count: u64) -> impl Iterator<Item = Option<f64>> {
        (0..count).map(move |_| ratio)
    }

    #[test]
    fn gpu_utilization_needs_a_full_window_and_covers_only_the_latest() {
        assert_eq!(read(seconds(Some(0.0), SPAN)).busy_ratio(), None, "a second is missing");
        assert_eq!(read(seconds(Some(0.0), SPAN + 1)).busy_ratio(), Some(0.0));
        let worked_before = seconds(Some(1.0), 10 * SPAN).chain(seconds(Some(0.0), 2 * SPAN));
        assert_eq!(read(worked_before).busy_ratio(), Some(0.0));
        let begins = seconds(Some(0.0), SPAN).chain(seconds(Some(1.0), SPAN / 2));
        let busy = read(begins).busy_ratio().expect("known");
        assert!((0.45..=0.55).contains(&busy), "{busy}");
        let long = read(seconds(Some(0.5), 100 * SPAN));
        assert!(long.buckets.len() as u64 <= BUCKETS + 1, "{}", long.buckets.len());
    }

    #[test]
    fn missing_utilization_samples_do_not_count_as_idle() {
        assert_eq!(read(seconds(None, 3 * SPAN)).busy_ratio(), None);
        let silent = seconds(Some(0.0), SPAN).chain(seconds(None, SPAN / 4));
        assert_eq!(read(silent.chain(seconds(Some(0.0), 5))).busy_ratio(), None);
        // The first sample after a pause of the agent does not count either.
        let mut paused = read(seconds(Some(0.0), 1));
        let at = TimestampMs(5_000 + 2 * SPAN * 1_000);
        let late = DeviceSample { at, utilization_ratio: Some(0.0), ..DeviceSample::default() };
        paused.add(&late);
        assert_eq!(paused.busy_ratio(), None);
    }
}
