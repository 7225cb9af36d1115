//! Counts the values of a text column in bounded memory, with the algorithm of Misra and Gries (1982).

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::wording::SHOWN_CHARS_MAX;

/// Up to this many different values, all counts are exact.
const CATEGORIES_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CategoryCounts {
    counts: BTreeMap<String, u64>,
    /// The most by which any count is too low; at most a thousandth of `total`.
    undercount: u64,
    total: u64,
}

impl CategoryCounts {
    pub(super) fn add(&mut self, text: &str, count: u64) {
        self.total += count;
        let key = bounded_key(text);
        if let Some(existing) = self.counts.get_mut(key.as_ref()) {
            *existing += count;
        } else {
            self.counts.insert(key.into_owned(), count);
            self.shrink();
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.total += other.total;
        self.undercount += other.undercount;
        for (key, count) in &other.counts {
            *self.counts.entry(key.clone()).or_default() += count;
        }
        self.shrink();
    }

    /// Lowers all counts by the least amount that leaves few enough of them above zero.
    fn shrink(&mut self) {
        if self.counts.len() <= CATEGORIES_MAX {
            return;
        }

        let mut counts: Vec<u64> = self.counts.values().copied().collect();
        let (_, &mut amount, _) = counts.select_nth_unstable_by(CATEGORIES_MAX, |a, b| b.cmp(a));
        self.undercount += amount;
        self.counts.retain(|_, count| {
            *count = count.saturating_sub(amount);
            *count > 0
        });
    }

    /// Forgets the other values, as if they had been null.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        let removed = self.counts.iter().filter(|(text, _)| !is_kept(text));
        self.total = self.total.saturating_sub(removed.map(|(_, count)| count).sum());
        self.counts.retain(|text, _| is_kept(text));
    }

    pub(super) fn contains(&self, text: &str) -> bool {
        self.counts.contains_key(bounded_key(text).as_ref())
    }

    pub(super) fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn undercount(&self) -> u64 {
        self.undercount
    }

    pub(super) fn most_frequent(&self) -> Option<(&str, u64)> {
        self.counts
            .iter()
            .map(|(key, count)| (key.as_str(), *count))
            .max_by_key(|(_, count)| *count)
    }

    pub(super) fn has_only(&self, values: &[&str]) -> bool {
        self.undercount == 0 && self.counts.keys().all(|key| values.contains(&key.as_str()))
    }

    /// Returns a count that no value exceeds.
    pub(super) fn count_limit(&self) -> u64 {
        self.most_frequent().map_or(0, |(_, count)| count) + self.undercount
    }

    /// Returns the number of different values, if it is known.
    pub(super) fn distinct(&self) -> Option<u64> {
        (self.undercount == 0).then_some(self.counts.len() as u64)
    }
}

/// Returns each value that either side has counted, with both counts, the most frequent first.
pub(super) fn shared_categories(sides: [&CategoryCounts; 2]) -> Vec<(&str, [u64; 2])> {
    let mut shared = BTreeMap::<&str, [u64; 2]>::new();
    for (side, categories) in sides.into_iter().enumerate() {
        for (key, count) in &categories.counts {
            shared.entry(key).or_default()[side] = *count;
        }
    }

    let totals = sides.map(|side| side.total.max(1) as f64);
    let frequency = |[old, new]: [u64; 2]| old as f64 / totals[0] + new as f64 / totals[1];
    let mut shared: Vec<_> = shared.into_iter().collect();
    shared.sort_by(|(_, a), (_, b)| frequency(*b).total_cmp(&frequency(*a)));
    shared
}

/// Replaces the part of a long text that no message shows with a hash.
fn bounded_key(text: &str) -> Cow<'_, str> {
    if text.len() <= SHOWN_CHARS_MAX {
        return text.into();
    }
    let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS_MAX) else { return text.into() };
    let hash = blake3::hash(text.as_bytes()).to_hex();
    format!("{}{}", &text[..end], &hash[..16]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_bounded_and_a_frequent_value_keeps_its_count() {
        let mut shard = CategoryCounts::default();
        for row in 0..6000 {
            let long_text = format!("{}{row}", "é".repeat(200));
            shard.add(if row >= 4000 { "unknown" } else { &long_text }, 1);
        }
        let mut merged = shard.clone();
        merged.merge(&shard);

        assert!(merged.counts.len() <= CATEGORIES_MAX && merged.distinct().is_none());
        assert!(merged.counts.keys().all(|key| key.len() <= 136));
        assert!(merged.undercount <= 12 && merged.counts["unknown"] + merged.undercount >= 4000);
    }
}
