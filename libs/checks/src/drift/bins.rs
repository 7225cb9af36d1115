//! Reduces two distributions to a few shared bins, for drawing.

use serde::{Deserialize, Serialize};

use super::bounds::shares;
use super::histogram::{Histogram, SharedBucket, shared_buckets};
use crate::wording::{excerpt, format_rounded};

/// Maximum number of bins, apart from the one for all other categories.
const BINS_MAX: usize = 20;

/// A range of numbers or a category.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Bin {
    /// Such as `2.5 to 7` or `DE`.
    pub label: String,
    /// The bin's share of the reference's values and of the current ones.
    pub shares: [f64; 2],
}

/// Returns ascending bins that are cut at quantiles of both sides together, so that neither an outlier
/// nor a new unit squeezes a side into one bin.
pub(super) fn number_bins(sides: [&Histogram; 2]) -> Vec<Bin> {
    let totals = sides.map(Histogram::count);
    let sides_with_values = totals.iter().filter(|total| **total > 0).count() as f64;
    let mut bins: Vec<(usize, SharedBucket)> = Vec::new();
    let mut weight_below = 0.0;

    for bucket in shared_buckets(sides) {
        let weight = shares(bucket.counts, totals).iter().sum::<f64>() / sides_with_values;
        // By its middle, a frequent value gets a bin of its own.
        let index = (((weight_below + weight / 2.0) * BINS_MAX as f64) as usize).min(BINS_MAX - 1);
        weight_below += weight;

        match bins.last_mut() {
            Some((last_index, bin)) if *last_index == index => {
                bin.max = bucket.max;
                bin.counts = [bin.counts[0] + bucket.counts[0], bin.counts[1] + bucket.counts[1]];
            }
            _ => bins.push((index, bucket)),
        }
    }

    let bins = bins.into_iter().map(|(_, bin)| {
        let [min, max] = [bin.min, bin.max].map(|edge| format_rounded(edge, 6));
        let label = if min == max { min } else { format!("{min} to {max}") };
        Bin { label, shares: shares(bin.counts, totals) }
    });
    bins.collect()
}

/// Returns a bin for each of the first `categories`, and one for the rest.
pub(super) fn category_bins(categories: &[(&str, [u64; 2])], totals: [u64; 2]) -> Vec<Bin> {
    let mut rest = totals;
    let mut bins = Vec::new();
    for (name, counts) in categories.iter().take(BINS_MAX) {
        rest = [rest[0] - counts[0], rest[1] - counts[1]];
        bins.push(Bin { label: excerpt(name), shares: shares(*counts, totals) });
    }

    if rest != [0, 0] {
        bins.push(Bin { label: "other".to_owned(), shares: shares(rest, totals) });
    }
    bins
}
