//! The orders in which related examples may be neighbours. They do not depend on a metric, so a
//! gate's conditions share them.

use super::rows::Rows;
use super::texts::Texts;

/// Orders of some examples, as positions in the list of those examples.
#[derive(Debug, Clone)]
pub(crate) struct ExampleOrders {
    /// As in the files.
    pub(crate) by_row: Vec<u32>,
    /// By ID, shorter ones first. This puts `9` before `10`.
    pub(crate) by_id: Vec<u32>,
    /// By ID, read backwards.
    pub(crate) by_suffix: Vec<u32>,
    /// The number of separators in the common prefix of each two neighbours in the list.
    pub(crate) prefix_depths: Vec<u16>,
    /// The same for the common suffix of neighbours in `by_suffix`.
    pub(crate) suffix_depths: Vec<u16>,
}

impl ExampleOrders {
    pub(super) fn of(ids: &Texts, rows: &Rows, examples: &[usize]) -> Self {
        let positions = 0..examples.len() as u32;
        let id = |position: u32| ids.bytes(examples[position as usize]);
        let backwards = |position: u32| id(position).iter().rev();

        let mut by_id = Vec::from_iter(positions.clone());
        by_id.sort_by_key(|position| id(*position).len());
        // Files are often in this order already.
        let mut by_row = by_id.clone();
        by_row.sort_by_cached_key(|position| {
            rows.example_rows(examples[*position as usize]).first().copied()
        });

        // Comparing integer keys avoids a cache miss per comparison.
        let mut keyed =
            Vec::from_iter(positions.clone().map(|position| (last_bytes(id(position)), position)));
        keyed.sort_unstable_by_key(|(key, _)| *key);
        for tied in keyed.chunk_by_mut(|(a, _), (b, _)| a == b) {
            tied.sort_unstable_by(|(_, a), (_, b)| backwards(*a).cmp(backwards(*b)));
        }

        let suffix_depth = |pair: &[(u64, u32)]| {
            let ((key, position), (next_key, next)) = (pair[0], pair[1]);
            if key == next_key {
                shared_separators(backwards(position).zip(backwards(next)))
            } else {
                shared_separators(key.to_be_bytes().iter().zip(&next_key.to_be_bytes()))
            }
        };
        let prefix_depth = |next: u32| shared_separators(id(next - 1).iter().zip(id(next)));
        Self {
            by_row,
            by_id,
            by_suffix: keyed.iter().map(|(_, position)| *position).collect(),
            prefix_depths: positions.skip(1).map(prefix_depth).collect(),
            suffix_depths: keyed.windows(2).map(suffix_depth).collect(),
        }
    }
}

/// Returns the last eight bytes, read backwards and padded with zeros.
fn last_bytes(id: &[u8]) -> u64 {
    let tail = &id[id.len().saturating_sub(8)..];
    tail.iter().fold(0, |key, byte| (key >> 8) | (u64::from(*byte) << 56))
}

/// Counts the separators before the first difference. The limit on an ID's length bounds them.
fn shared_separators<'a>(pairs: impl Iterator<Item = (&'a u8, &'a u8)>) -> u16 {
    let shared = pairs.take_while(|(a, b)| a == b);
    shared.filter(|(byte, _)| byte.is_ascii_punctuation() || **byte == b' ').count() as u16
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::results::rows::RowRef;

    proptest! {
        #[test]
        fn suffixes_are_compared_as_whole_ids(
            texts in prop::collection::btree_set("[a/\\x00é]{1,4}(/aaaa){0,2}", 1..80),
        ) {
            let ids: Texts = texts.iter().map(String::as_str).collect();
            let sorted = (0..ids.len() as u32).map(|row| RowRef { file: 0, row }).collect();
            let rows = Rows { sorted, ..Rows::default() };
            let orders = ExampleOrders::of(&ids, &rows, &Vec::from_iter(0..ids.len()));

            for (pair, depth) in orders.by_suffix.windows(2).zip(orders.suffix_depths) {
                let [a, b] = [0, 1].map(|side| ids.bytes(pair[side] as usize).iter().rev());
                prop_assert!(a.clone().lt(b.clone()));
                prop_assert_eq!(shared_separators(a.zip(b)), depth);
            }
        }
    }
}
