//! Recognizes points that arrive more than once: from two loggers, from several ranks, or in a
//! repeated request.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::hash::RandomState;

use super::point::{MetricPoint, PointWriter};

/// Number of recent points that are certainly remembered. At most twice as many are.
const POINTS_REMEMBERED: usize = 100_000;

/// What to do with a point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PointVerdict {
    Keep,
    Duplicate,
    /// Drop it: an event file in another directory has another value for its name and step.
    SharedTag,
}

/// The recently kept points, by a hash of their name and step. Each metric's last kept point is
/// also there by a hash of its name alone.
#[derive(Debug, Default)]
pub(super) struct DuplicateFilter {
    /// Whether only points of the same source can be duplicates.
    is_per_source: bool,
    hasher: RandomState,
    recent: HashMap<u64, AcceptedPoint>,
    older: HashMap<u64, AcceptedPoint>,
}

#[derive(Debug, Clone, Copy)]
struct AcceptedPoint {
    writer: PointWriter,
    at_ms: u64,
    /// The value in TensorBoard's precision.
    value_bits: u32,
}

impl DuplicateFilter {
    pub(super) fn per_source() -> Self {
        Self { is_per_source: true, ..Self::default() }
    }

    /// Judges a point, and remembers it if it is to be kept.
    pub(super) fn check(&mut self, point: &MetricPoint) -> PointVerdict {
        let verdict = self.judge(point);
        if verdict == PointVerdict::Keep {
            self.remember(point);
        }
        verdict
    }

    fn judge(&self, point: &MetricPoint) -> PointVerdict {
        let key = self.key(self.curve(point), point.step);
        let new = AcceptedPoint::from_point(point);
        let Some(old) = self.get(key) else { return PointVerdict::Keep };

        let is_same_writer = old.writer.id == new.writer.id;
        // Ranks write at the same time. A writer that starts later, as for the next fold or a
        // second evaluation, reports something new.
        let is_concurrent = new.writer.started_ms < old.at_ms && old.writer.started_ms < new.at_ms;
        let is_sequential = is_same_writer || !is_concurrent;
        // Step 0 may mean that there are no steps, and then equal values can follow each other.
        let may_repeat = is_same_writer && point.step == 0 && old.at_ms != new.at_ms
            || is_sequential && self.is_next_pass(self.curve(point), old, new);

        if old.value_bits == new.value_bits && !may_repeat
            || self.get(self.exact_key(key, new)).is_some()
        {
            return PointVerdict::Duplicate;
        }
        if is_sequential {
            return PointVerdict::Keep;
        }
        // The directory ID is 0 for a writer that is not an event file.
        match (old.writer.directory_id, new.writer.directory_id) {
            (first @ 1.., second @ 1..) if first != second => PointVerdict::SharedTag,
            _ => PointVerdict::Duplicate,
        }
    }

    /// Returns whether the metric has moved on from `old`, and `new` returns to its step later. Two
    /// folds may reach the same value at the same step, and the second then sets the last value.
    fn is_next_pass(&self, curve: (&str, &str), old: AcceptedPoint, new: AcceptedPoint) -> bool {
        let Some(last) = self.get(self.hasher.hash_one(curve)) else { return false };
        let has_moved_on = (last.at_ms, last.value_bits) != (old.at_ms, old.value_bits);
        has_moved_on && new.at_ms > old.at_ms && new.at_ms >= last.at_ms
    }

    /// Remembers a point that was kept.
    pub(super) fn remember(&mut self, point: &MetricPoint) {
        let key = self.key(self.curve(point), point.step);
        if let Some(replaced) = self.get(key) {
            self.insert(self.exact_key(key, replaced), replaced);
        }
        self.insert(key, AcceptedPoint::from_point(point));
        let last_key = self.hasher.hash_one(self.curve(point));
        self.insert(last_key, AcceptedPoint::from_point(point));
    }

    /// Remembers a point of `$RUNYARD_METRICS`, which displaces any other of its name and step.
    pub(super) fn remember_stage_point(&mut self, name: &str, step: i64) {
        let point =
            AcceptedPoint { writer: PointWriter::default(), at_ms: u64::MAX, value_bits: 0 };
        self.insert(self.key((name, ""), step), point);
    }

    fn curve<'a>(&self, point: &'a MetricPoint) -> (&'a str, &'a str) {
        (point.name.as_str(), if self.is_per_source { point.source.as_str() } else { "" })
    }

    fn key(&self, curve: (&str, &str), step: i64) -> u64 {
        self.hasher.hash_one((curve, step))
    }

    /// Returns the key under which a point stays known after another has taken its step.
    fn exact_key(&self, key: u64, point: AcceptedPoint) -> u64 {
        self.hasher.hash_one((key, point.at_ms, point.value_bits))
    }

    fn get(&self, key: u64) -> Option<AcceptedPoint> {
        self.recent.get(&key).or_else(|| self.older.get(&key)).copied()
    }

    fn insert(&mut self, key: u64, point: AcceptedPoint) {
        if self.recent.len() >= POINTS_REMEMBERED {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, point);
    }
}

impl AcceptedPoint {
    fn from_point(point: &MetricPoint) -> Self {
        let value = if point.value.is_nan() { f32::NAN } else { point.value as f32 };
        Self { writer: point.writer, at_ms: point.at_ms, value_bits: value.to_bits() }
    }
}

#[cfg(test)]
mod tests {
    use super::PointVerdict::{Duplicate, Keep, SharedTag};
    use super::*;

    fn writer(id: u32, directory: u32, started_ms: u64) -> PointWriter {
        PointWriter { id, directory_id: directory, started_ms }
    }

    fn verdicts<const N: usize>(points: [(PointWriter, i64, u64, f64); N]) -> [PointVerdict; N] {
        let mut filter = DuplicateFilter::default();
        points.map(|(writer, step, at_ms, value)| {
            let source = String::new();
            filter.check(&MetricPoint { name: "loss".into(), step, at_ms, value, writer, source })
        })
    }

    #[test]
    fn two_loggers_and_several_ranks_give_one_point_per_step() {
        let (run, file, rank) = (writer(1, 0, 10), writer(2, 7, 10), writer(3, 0, 12));
        let points = [
            (run, 1, 20, 0.123_456_789_012),
            (file, 1, 21, 0.123_456_79),
            (rank, 1, 19, 0.2),
            (file, 2, 30, f64::NAN),
            (run, 2, 31, -f64::NAN),
        ];
        assert_eq!(verdicts(points), [Keep, Duplicate, Duplicate, Keep, Duplicate]);
    }

    #[test]
    fn repeated_batch_without_steps_is_dropped_but_a_repeated_value_is_kept() {
        let run = writer(1, 0, 10);
        let (a, b, again) = ((run, 0, 20, 0.5), (run, 0, 21, 0.4), (run, 0, 22, 0.4));
        assert_eq!(verdicts([a, b, a, b, again]), [Keep, Keep, Duplicate, Duplicate, Keep]);
    }

    #[test]
    fn consecutive_writers_keep_their_points_in_either_order_of_reading() {
        let (first, second) = ((writer(1, 7, 10), 5, 20, 0.5), (writer(2, 8, 20), 5, 30, 0.9));
        assert_eq!(verdicts([first, second]), [Keep, Keep]);
        assert_eq!(verdicts([second, first]), [Keep, Keep]);
    }

    #[test]
    fn next_fold_keeps_a_value_that_the_previous_one_had_at_the_same_step() {
        let first = writer(1, 0, 10);
        for second in [first, writer(2, 0, 30)] {
            let (a, b) = ((first, 1, 20, 0.5), (first, 2, 21, 1.0));
            let (c, d) = ((second, 1, 31, 0.6), (second, 2, 32, 1.0));
            let expected = [Keep, Keep, Keep, Keep, Duplicate, Duplicate];
            assert_eq!(verdicts([a, b, c, d, b, d]), expected);
        }
    }

    #[test]
    fn concurrent_directories_with_one_tag_are_reported() {
        let point = |id, directory, value| (writer(id, directory, 10), 5, 20, value);
        let points = [point(1, 7, 0.5), point(2, 7, 0.6), point(3, 8, 0.5), point(3, 8, 0.7)];
        assert_eq!(verdicts(points), [Keep, Duplicate, Duplicate, SharedTag]);
    }
}
