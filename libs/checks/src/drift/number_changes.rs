//! Tests whether a column's numbers have moved.

use super::bounds::{Change, sampling_margin, shares};
use super::histogram::{Histogram, shared_buckets};
use crate::wording::{format_rounded, format_shares};

const SHOWN_DIGITS: usize = 5;

/// Tests the Kolmogorov-Smirnov distance.
pub(super) fn shift(sides: [&Histogram; 2], level: f64) -> Option<Change> {
    let gap = LargestGap::between(sides)?;
    let medians = describe_medians(sides)?;
    Change::if_certain(gap.bound(level), || format!("median {medians}, {}", gap.describe("values")))
}

/// Tests the sizes of the numbers other than zero. A new unit leaves zeros and signs as they are, so in
/// a column that is mostly zero, or centred on it, it hardly moves the distribution as a whole.
pub(super) fn rescaling(sides: [&Histogram; 2], level: f64) -> Option<Change> {
    if sides.iter().all(|side| side.range().is_none_or(|(min, _)| min > 0.0)) {
        return None;
    }

    let magnitudes = sides.map(Histogram::magnitudes);
    let gap = LargestGap::between(magnitudes.each_ref())?;
    let medians = describe_medians(magnitudes.each_ref())?;
    Change::if_certain(gap.bound(level), || {
        format!("median size apart from zeros {medians}, {}", gap.describe("sizes"))
    })
}

/// The number up to which the shares of two samples differ most.
struct LargestGap {
    edge: f64,
    shares: [f64; 2],
    totals: [u64; 2],
}

impl LargestGap {
    fn between(sides: [&Histogram; 2]) -> Option<Self> {
        let totals = sides.map(Histogram::count);
        if totals.contains(&0) {
            return None;
        }

        let mut counted = [0, 0];
        let gaps = shared_buckets(sides).into_iter().map(|bucket| {
            counted = [counted[0] + bucket.counts[0], counted[1] + bucket.counts[1]];
            Self { edge: bucket.max, shares: shares(counted, totals), totals }
        });
        gaps.max_by(|a, b| a.size().total_cmp(&b.size()))
    }

    fn size(&self) -> f64 {
        (self.shares[0] - self.shares[1]).abs()
    }

    fn bound(&self, level: f64) -> f64 {
        self.size() - sampling_margin(self.totals, level)
    }

    fn describe(&self, noun: &str) -> String {
        let edge = format_rounded(self.edge, SHOWN_DIGITS);
        format!("{noun} up to {edge}: {}", format_shares(self.shares))
    }
}

/// Returns words such as `12.5 → 12500 (× 1000)`. The factor points to a change of unit.
fn describe_medians(sides: [&Histogram; 2]) -> Option<String> {
    let (old, new) = (sides[0].quantile(0.5)?, sides[1].quantile(0.5)?);
    let [old_text, new_text] = [old, new].map(|median| format_rounded(median, SHOWN_DIGITS));
    let about = if sides.iter().all(|side| side.is_exact()) { "" } else { "about " };

    let factor = new / old;
    if factor.is_finite() && factor > 0.0 && !(0.67..1.5).contains(&factor) {
        return Some(format!("{about}{old_text} → {new_text} (× {})", format_rounded(factor, 2)));
    }
    Some(format!("{about}{old_text} → {new_text}"))
}
