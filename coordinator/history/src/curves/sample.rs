//! A bounded sample of a series of any length, which keeps its spikes.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

/// A point of a series.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CurvePoint {
    /// The point's position in the whole series, from 0.
    pub index: u64,
    pub step: i64,
    pub at_ms: u64,
    pub value: f64,
}

/// The points of a series in the order in which they were reported: all of them while they fit,
/// and then the first, the last, and the extremes of equal intervals.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CurveSample {
    /// The cache stores these in its own format.
    #[serde(skip)]
    pub(super) points: Vec<CurvePoint>,
    count: u64,
    /// An interval has `2^shift` points, so two neighbours merge exactly.
    shift: u32,
    /// The lowest step that was reported, or `None` if no point had one.
    lowest_step: Option<i64>,
}

impl CurveSample {
    /// The lowest capacity with which downsampling ends: one interval leaves up to five points.
    const CAPACITY_MIN: usize = 16;

    /// Adds a point, keeping at most `capacity`. Without a step, its position is its step.
    pub fn push(&mut self, step: Option<i64>, at_ms: u64, value: f64, capacity: usize) {
        if let Some(step) = step {
            self.lowest_step = Some(self.lowest_step.map_or(step, |lowest| lowest.min(step)));
        }

        let step = step.unwrap_or(self.count as i64);
        self.points.push(CurvePoint { index: self.count, step, at_ms, value });
        self.count += 1;
        self.shrink_to(capacity);
    }

    /// Counts points that the agent has thinned out.
    pub(super) fn skip(&mut self, count: u32) {
        self.count += u64::from(count);
    }

    /// Halves the sample if it exceeds `capacity`.
    pub(super) fn shrink_to(&mut self, capacity: usize) {
        let capacity = capacity.max(Self::CAPACITY_MIN);
        if self.points.len() <= capacity {
            return;
        }

        loop {
            self.points = extremes(&self.points, |point| point.index >> self.shift);
            if self.points.len() <= capacity / 2 + 2 {
                return;
            }
            self.shift += 1;
        }
    }

    /// Appends the series of a later attempt, adding `step_offset` to its steps.
    pub(super) fn append(&mut self, later: &Self, step_offset: i64) {
        let count = self.count;
        self.points.extend(later.points.iter().map(|point| CurvePoint {
            index: point.index + count,
            step: point.step.saturating_add(step_offset),
            ..*point
        }));
        self.count += later.count;
    }

    pub(super) fn lowest_step(&self) -> Option<i64> {
        self.lowest_step
    }

    /// Returns the number of points of the whole series.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the point that was reported last.
    pub fn last(&self) -> Option<CurvePoint> {
        self.points.last().copied()
    }

    /// Returns the first point with the lowest finite value of the whole series.
    pub fn lowest(&self) -> Option<CurvePoint> {
        finite_extremes(&self.points).map(|(lowest, _)| self.points[lowest])
    }

    /// Returns the first point with the highest finite value of the whole series.
    pub fn highest(&self) -> Option<CurvePoint> {
        finite_extremes(&self.points).map(|(_, highest)| self.points[highest])
    }

    /// Returns whether [`Self::select`] would give much more with all points at hand.
    pub fn is_too_coarse(&self, steps: &RangeInclusive<i64>, limit: usize) -> bool {
        let points_in_range =
            self.points.iter().filter(|point| steps.contains(&point.step)).count();
        self.count > self.points.len() as u64
            && (self.count <= limit as u64 || points_in_range < limit / 2)
    }

    /// Returns at most `limit` of the points within `steps`, but always the first and the last.
    pub fn select(&self, steps: &RangeInclusive<i64>, limit: usize) -> Vec<CurvePoint> {
        let points_in_range = self.points.iter().filter(|point| steps.contains(&point.step));
        let points: Vec<CurvePoint> = points_in_range.copied().collect();
        let [first, .., last] = points[..] else { return points };
        if points.len() <= limit {
            return points;
        }

        let per_interval = if points.iter().all(|point| point.value.is_finite()) { 2 } else { 3 };
        let intervals = (limit.saturating_sub(2) / per_interval) as u64;
        if intervals == 0 {
            return vec![first, last];
        }

        let span = last.index - first.index + 1;
        extremes(&points, |point| (point.index - first.index).saturating_mul(intervals) / span)
    }
}

/// Keeps the first and the last point, and of each interval the lowest, the highest and the first
/// that is NaN or infinite.
fn extremes(points: &[CurvePoint], interval_of: impl Fn(&CurvePoint) -> u64) -> Vec<CurvePoint> {
    let mut sample: Vec<CurvePoint> = points.first().copied().into_iter().collect();
    for interval in points.chunk_by(|a, b| interval_of(a) == interval_of(b)) {
        let (lowest, highest) = finite_extremes(interval).unzip();
        let mut positions =
            [lowest, highest, interval.iter().position(|point| !point.value.is_finite())];
        positions.sort_unstable();
        sample.extend(positions.into_iter().flatten().map(|position| interval[position]));
    }

    sample.extend(points.last());
    sample.dedup_by_key(|point| point.index);
    sample
}

/// Returns the positions of the lowest and the highest finite value.
fn finite_extremes(points: &[CurvePoint]) -> Option<(usize, usize)> {
    let mut finite = points.iter().enumerate().filter(|(_, point)| point.value.is_finite());
    let (first, _) = finite.next()?;
    Some(finite.fold((first, first), |(lowest, highest), (position, point)| {
        (
            if point.value < points[lowest].value { position } else { lowest },
            if point.value > points[highest].value { position } else { highest },
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

    fn sample(count: u32, capacity: usize, value: impl Fn(u32) -> f64) -> CurveSample {
        let mut sample = CurveSample::default();
        for at in 0..count {
            sample.push(None, 7, value(at), capacity);
            assert!(sample.points.len() <= capacity, "{} after {at}", sample.points.len());
        }
        sample
    }

    #[test]
    fn a39_long_metric_series_is_downsampled_evenly_and_keeps_last_point() {
        let sample = sample(100_003, 4_096, f64::from);
        let points = sample.select(&ALL, 500);
        assert!((490..=500).contains(&points.len()), "{}", points.len());
        assert!(points.iter().all(|point| point.step as f64 == point.value));
        let gaps = points.windows(2).map(|two| two[1].step - two[0].step);
        assert!(gaps.into_iter().all(|gap| (1..=405).contains(&gap)));
        assert_eq!((points[0].step, points[points.len() - 1].step), (0, 100_002));
        assert_eq!(sample.count(), 100_003);
    }

    #[test]
    fn single_spikes_and_nans_survive_downsampling_to_any_size() {
        let sample = sample(100_000, 1_024, |at| match at {
            12_345 => 50.0,
            54_321 => -50.0,
            77_777 => f64::NAN,
            at => f64::from(at % 7),
        });
        for limit in [5, 6, 50, 500, 5_000] {
            let points = sample.select(&ALL, limit);
            assert!(points.len() <= limit, "{} of {limit}", points.len());
            assert!(points.is_sorted_by(|a, b| a.index < b.index));
            for step in [0, 12_345, 54_321, 77_777, 99_999] {
                assert!(points.iter().any(|point| point.step == step), "{step} of {limit}");
            }
        }
        assert_eq!(sample.lowest().map(|point| point.step), Some(54_321));
        assert_eq!(sample.highest().map(|point| point.step), Some(12_345));
        for limit in 0..5 {
            let steps: Vec<i64> =
                sample.select(&ALL, limit).iter().map(|point| point.step).collect();
            assert_eq!(steps, [0, 99_999]);
        }
    }

    #[test]
    fn short_series_is_whole_and_long_one_is_too_coarse_for_a_narrow_range() {
        let short = sample(100, 100, f64::from);
        assert_eq!(short.select(&(10..=19), 100).len(), 10);
        assert!(!short.is_too_coarse(&(10..=19), 100));
        let long = sample(100_000, 4_096, f64::from);
        assert!(!long.is_too_coarse(&ALL, 2_000));
        assert!(long.is_too_coarse(&(1_000..=2_000), 500));
        assert!(long.is_too_coarse(&ALL, 100_000));
    }
}
