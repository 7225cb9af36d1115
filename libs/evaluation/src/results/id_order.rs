//! Sorts the rows of all files by ID, and groups them into examples and answers.
//!
//! An *answer* is the rows of one example that have the same sample and seed.

use super::cell::Cell;
use super::groups::Groups;
use super::raw::RawColumn;
use super::roles::Role;
use super::rows::{RowRef, Rows};
use super::texts::Texts;

/// The number of an ID's bytes that one sort key holds.
const KEY_BYTES: usize = 7;

/// A row with the sort key of a part of its ID.
type KeyedRow = (u64, RowRef);

/// Fills the index of `rows` from each file's ID column, and returns the distinct IDs.
pub(super) fn sort_by_id(rows: &mut Rows, id_columns: &[RawColumn]) -> Texts {
    let mut keyed_rows = Vec::with_capacity(id_columns.iter().map(RawColumn::len).sum());
    for (file, cells) in (0..).zip(id_columns) {
        keyed_rows.extend((0..cells.len() as u32).map(|row| (0, RowRef { file, row })));
    }

    let id_of =
        |row_ref: RowRef| id_columns[row_ref.file as usize].get(row_ref.row as usize).trimmed();
    let repeat_columns = [rows.column_with_role(Role::Sample), rows.column_with_role(Role::Seed)];
    let sample_and_seed = |row_ref: RowRef| {
        repeat_columns
            .map(|column| column.and_then(|column| column.get(row_ref)).map_or("", Cell::trimmed))
    };

    let mut ids = Texts::default();
    let (mut rows_by_answer, mut answers_by_example) = (Groups::default(), Groups::default());
    visit_in_order(&mut keyed_rows, 0, &id_of, &mut |example| {
        example.sort_unstable_by_key(|(_, row_ref)| (sample_and_seed(*row_ref), *row_ref));
        let first_answer = rows_by_answer.len();
        let answers = example.chunk_by(|(_, a), (_, b)| sample_and_seed(*a) == sample_and_seed(*b));
        answers.for_each(|answer| rows_by_answer.push(answer.len()));
        answers_by_example.push(rows_by_answer.len() - first_answer);

        let (_, first_row) = example[0];
        ids.push(id_of(first_row));
    });

    rows.sorted = keyed_rows.iter().map(|(_, row_ref)| *row_ref).collect();
    rows.rows_by_answer = rows_by_answer;
    rows.answers_by_example = answers_by_example;
    ids
}

/// Sorts rows whose IDs agree in their first `offset` bytes, and passes the rows of each ID to
/// `visit`. Comparing integer keys avoids a cache miss per comparison. The limit on an ID's length
/// bounds the recursion.
fn visit_in_order<'a>(
    rows: &mut [KeyedRow],
    offset: usize,
    id_of: &impl Fn(RowRef) -> &'a str,
    visit: &mut impl FnMut(&mut [KeyedRow]),
) {
    for (key, row_ref) in rows.iter_mut() {
        *key = sort_key(&id_of(*row_ref).as_bytes()[offset..]);
    }
    rows.sort_unstable_by_key(|(key, _)| *key);

    for tied_rows in rows.chunk_by_mut(|(a, _), (b, _)| a == b) {
        let (key, _) = tied_rows[0];
        let has_more_bytes = usize::from(key as u8) > KEY_BYTES;
        if has_more_bytes && tied_rows.len() > 1 {
            visit_in_order(tied_rows, offset + KEY_BYTES, id_of, visit);
        } else {
            visit(tied_rows);
        }
    }
}

/// Returns the first `KEY_BYTES` bytes, followed by the length up to one more than that.
fn sort_key(bytes: &[u8]) -> u64 {
    let byte = |index: usize| u64::from(bytes.get(index).copied().unwrap_or(0));
    let start = (0..KEY_BYTES).fold(0, |key, index| (key << 8) | byte(index));
    (start << 8) | bytes.len().min(KEY_BYTES + 1) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::results::cell::CellKind;

    proptest! {
        #[test]
        fn ids_are_sorted_as_strings_and_each_has_its_rows(
            texts in prop::collection::vec("(aaaaaa){0,3}[a\\x00é]{1,3}", 1..80),
        ) {
            let cells = texts.iter().map(|text| Cell::new(CellKind::Text, text));
            let mut rows = Rows::default();
            let ids = sort_by_id(&mut rows, &[cells.collect()]);

            let expected: BTreeSet<&str> = texts.iter().map(String::as_str).collect();
            prop_assert!(ids.iter().eq(expected));
            for (example, id) in ids.iter().enumerate() {
                let found = rows.example_rows(example).iter().map(|row_ref| row_ref.row as usize);
                prop_assert!(found.eq((0..texts.len()).filter(|row| texts[*row] == id)));
            }
        }
    }
}
