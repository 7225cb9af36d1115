//! Tests whether one value has taken over a column, whichever value it is.

use super::bounds::{Change, sampling_margin, share_difference_bound, shares};
use super::column_distribution::{ColumnDistribution, ValueClass};
use crate::wording::{format_rounded, format_shares, quoted};

/// How often each side's most frequent value occurs.
pub(super) struct Repetition {
    /// The current side's most frequent value.
    value: String,
    /// At most this often in the reference, and at least this often now.
    counts: [u64; 2],
    totals: [u64; 2],
}

impl Repetition {
    pub(super) fn between([old, new]: [&ColumnDistribution; 2]) -> Option<Self> {
        let class = old.main_class();
        let (value, counts) = match class {
            ValueClass::Number => {
                let (number, count) = new.numbers.most_frequent()?;
                (format_rounded(number, 6), [old.numbers.count_limit(), count])
            }
            ValueClass::Text => {
                let (text, count) = new.texts.most_frequent()?;
                (text.to_owned(), [old.texts.count_limit(), count])
            }
            ValueClass::Time | ValueClass::Other => return None,
        };
        Some(Self { value, counts, totals: [old.count_of(class), new.count_of(class)] })
    }

    pub(super) fn increase(&self, level: f64) -> Option<Change> {
        let [old, new] = shares(self.counts, self.totals);
        Change::if_certain(new - old - sampling_margin(self.totals, level), || {
            format!(
                "most frequent value {} (now {})",
                format_shares([old, new]),
                quoted(&self.value)
            )
        })
    }

    pub(super) fn became_constant(&self, level: f64) -> bool {
        self.counts[1] == self.totals[1]
            && share_difference_bound(self.counts, self.totals, level) > 0.0
    }
}
