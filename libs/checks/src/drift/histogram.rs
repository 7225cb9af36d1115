//! Counts numbers in a bounded number of buckets, whose edges do not depend on the order of the numbers.
//!
//! A bucket holds the numbers that are equal apart from the last bits of their binary form. Whenever
//! there are too many buckets, one more bit is dropped. So any two histograms can be brought to the same
//! edges, and the counts at those edges are exact.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

const BUCKETS_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Histogram {
    /// Keys are in the order of the numbers. Zero has a bucket of its own.
    buckets: BTreeMap<i64, Bucket>,
    dropped_bits: u32,
    count: u64,
    has_fractions: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Bucket {
    min: f64,
    max: f64,
    count: u64,
}

/// A range of numbers, and how many of them each of two histograms has.
#[derive(Debug, Clone, Copy)]
pub(super) struct SharedBucket {
    pub(super) min: f64,
    pub(super) max: f64,
    pub(super) counts: [u64; 2],
}

impl Histogram {
    /// Adds a number that is not NaN.
    pub(super) fn add(&mut self, number: f64) {
        // A frequent value must stay the same after a trip through 32-bit floats or shorter text.
        let single = number as f32;
        let is_whole = number.fract() == 0.0;
        let number = if is_whole || !single.is_normal() { number } else { f64::from(single) };

        self.has_fractions |= !is_whole;
        // Adding zero turns -0 into 0.
        self.add_bucket(Bucket { min: number + 0.0, max: number + 0.0, count: 1 });
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.has_fractions |= other.has_fractions;
        self.coarsen_to(other.dropped_bits);
        other.buckets.values().for_each(|bucket| self.add_bucket(*bucket));
    }

    fn add_bucket(&mut self, bucket: Bucket) {
        self.count += bucket.count;
        self.insert(bucket);
        while self.buckets.len() > BUCKETS_MAX {
            self.coarsen_to(self.dropped_bits + 1);
        }
    }

    fn insert(&mut self, bucket: Bucket) {
        let entry = self.buckets.entry(bucket_key(bucket.min, self.dropped_bits));
        let merged = entry.or_insert(Bucket { count: 0, ..bucket });
        merged.min = merged.min.min(bucket.min);
        merged.max = merged.max.max(bucket.max);
        merged.count += bucket.count;
    }

    fn coarsen_to(&mut self, dropped_bits: u32) {
        if dropped_bits > self.dropped_bits {
            self.dropped_bits = dropped_bits;
            std::mem::take(&mut self.buckets).into_values().for_each(|bucket| self.insert(bucket));
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn has_fractions(&self) -> bool {
        self.has_fractions
    }

    /// Returns whether each bucket holds one number.
    pub(super) fn is_exact(&self) -> bool {
        self.dropped_bits == 0
    }

    /// Returns the smallest and the largest number.
    pub(super) fn range(&self) -> Option<(f64, f64)> {
        Some((self.buckets.first_key_value()?.1.min, self.buckets.last_key_value()?.1.max))
    }

    /// Returns a number from the bucket of the quantile at `share`.
    pub(super) fn quantile(&self, share: f64) -> Option<f64> {
        let mut counted = 0;
        let bucket = self.buckets.values().find(|bucket| {
            counted += bucket.count;
            counted as f64 >= share * self.count as f64
        })?;
        Some(bucket.min)
    }

    /// Returns the most frequent number that has a bucket to itself, and its count.
    pub(super) fn most_frequent(&self) -> Option<(f64, u64)> {
        let single_numbers = self.buckets.values().filter(|bucket| bucket.min == bucket.max);
        single_numbers.map(|bucket| (bucket.min, bucket.count)).max_by_key(|(_, count)| *count)
    }

    /// Returns a count that no number exceeds.
    pub(super) fn count_limit(&self) -> u64 {
        self.buckets.values().map(|bucket| bucket.count).max().unwrap_or(0)
    }

    /// Returns each number with its count, if there are at most `distinct_max` and all are integers.
    pub(super) fn few_integers(&self, distinct_max: usize) -> Option<Vec<(f64, u64)>> {
        (self.is_exact() && !self.has_fractions && self.buckets.len() <= distinct_max)
            .then(|| self.buckets.values().map(|bucket| (bucket.min, bucket.count)).collect())
    }

    /// Returns whether every bucket has room for its count as different integers.
    pub(super) fn may_be_distinct_integers(&self) -> bool {
        let has_room = |bucket: &Bucket| bucket.count as f64 <= bucket.max - bucket.min + 1.0;
        !self.has_fractions && self.buckets.values().all(has_room)
    }

    /// Returns the absolute values of the numbers other than zero.
    pub(super) fn magnitudes(&self) -> Self {
        let mut magnitudes = Self { buckets: BTreeMap::new(), count: 0, ..*self };
        for bucket in self.buckets.values().filter(|bucket| bucket.min != 0.0) {
            let (first, second) = (bucket.min.abs(), bucket.max.abs());
            magnitudes.add_bucket(Bucket {
                min: first.min(second),
                max: first.max(second),
                ..*bucket
            });
        }
        magnitudes
    }
}

/// Returns the buckets of both histograms at the coarser one's edges, in ascending order.
pub(super) fn shared_buckets(sides: [&Histogram; 2]) -> Vec<SharedBucket> {
    let dropped_bits = sides[0].dropped_bits.max(sides[1].dropped_bits);
    let mut buckets = BTreeMap::new();
    for (side, histogram) in sides.into_iter().enumerate() {
        for &Bucket { min, max, count } in histogram.buckets.values() {
            let entry = buckets.entry(bucket_key(min, dropped_bits));
            let shared = entry.or_insert(SharedBucket { min, max, counts: [0, 0] });
            shared.min = shared.min.min(min);
            shared.max = shared.max.max(max);
            shared.counts[side] += count;
        }
    }
    buckets.into_values().collect()
}

fn bucket_key(number: f64, dropped_bits: u32) -> i64 {
    if number == 0.0 {
        return 0;
    }
    let magnitude = (number.abs().to_bits() >> dropped_bits) as i64 + 1;
    if number < 0.0 { -magnitude } else { magnitude }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(numbers: impl IntoIterator<Item = f64>) -> Histogram {
        let mut histogram = Histogram::default();
        numbers.into_iter().for_each(|number| histogram.add(number));
        histogram
    }

    #[test]
    fn size_is_bounded_and_neither_order_nor_sharding_matters() {
        let extremes = [f64::INFINITY, f64::NEG_INFINITY, f64::MAX, 5e-324, -0.0];
        let numbers: Vec<f64> =
            (-3000..3000).map(|n| f64::from(n) * 0.37).chain(extremes).collect();
        let whole = histogram(numbers.iter().copied());
        assert!(whole.buckets.len() <= BUCKETS_MAX && whole.count == 6005);

        let mut merged = histogram(numbers[5500..].iter().copied());
        merged.merge(&histogram(numbers[..5500].iter().rev().copied()));
        assert_eq!(merged, whole);
    }

    #[test]
    fn narrow_range_far_from_zero_keeps_its_resolution_beside_an_outlier() {
        let latitudes = histogram((0..5000).map(|n| 40.7 + f64::from(n) * 1e-5).chain([-9999.0]));
        assert!((latitudes.quantile(0.5).expect("not empty") - 40.725).abs() < 2e-4);
    }
}
