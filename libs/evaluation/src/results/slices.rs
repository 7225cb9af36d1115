//! Reads a column as one text value per example, by which examples are sliced.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::BTreeMap;

use super::categories::Categories;
use super::cell::{Cell, CellKind};
use super::cell_reader::CellReader;
use super::decimals::{is_plain_number, is_shortest_fraction};
use super::labels::text_label;
use super::rows::{Column, Rows};

/// A text column with more distinct values than this, or with values longer than `BYTES_MAX`, is
/// treated as free text rather than a slice.
const VALUES_MAX: usize = 1000;
const BYTES_MAX: usize = 256;

/// Returns a function that formats the column's cells. Text is kept as written; numbers and
/// booleans are normalized, so that they read the same whichever library wrote them.
pub(super) fn cell_formatter<'a>(column: &'a Column) -> impl Fn(Cell<'a>) -> Cow<'a, str> {
    let is_numeric = LazyCell::new(|| {
        column.entries().all(|cell| is_plain_number(cell) || cell.number().is_some())
    });
    let has_doubles = column.by_file.values().all(|(_, cells)| cells.has_doubles);

    move |cell| match (cell.kind, cell.text.as_bytes()) {
        // There is no space and no `.0` to remove.
        (CellKind::Untyped, [b'-' | b'0'..=b'9', .., b'1'..=b'9']) => cell.text.into(),
        // A double was written with the fewest digits. An exponent has at most three.
        (CellKind::Number, [.., a, b, c, d, b'1'..=b'9'])
            if has_doubles && ![a, b, c, d].contains(&&b'e') =>
        {
            cell.text.into()
        }
        (CellKind::Number, _) if is_shortest_fraction(cell.text) => cell.text.into(),
        (kind, _) if kind == CellKind::Number || *is_numeric => {
            text_label(cell).unwrap_or_default()
        }
        _ => cell.trimmed().into(),
    }
}

/// Returns the number of distinct values, or the reason the column is not listed as a slice.
pub(super) fn count_values(rows: &Rows, column: &Column) -> Result<usize, &'static str> {
    read_values(rows, column, VALUES_MAX).map(|categories| categories.values.len())
}

pub(super) fn categories(rows: &Rows, column: &Column) -> Result<Categories, &'static str> {
    read_values(rows, column, usize::MAX)
}

/// Reads each example's value, which is empty if none of its rows has one.
fn read_values(
    rows: &Rows,
    column: &Column,
    values_max: usize,
) -> Result<Categories, &'static str> {
    const EMPTY: u32 = 0;

    // The other values are numbered from 1, in the order of first appearance.
    let mut numbers = BTreeMap::new();
    let format_cell = cell_formatter(column);
    let mut reader = CellReader::new(column, |cell| {
        let text = Some(format_cell(cell)).filter(|text| !text.is_empty())?;
        let (is_long, next_number) = (text.len() > BYTES_MAX, numbers.len() as u32 + 1);
        Some((*numbers.entry(text).or_insert(next_number), is_long))
    });

    let mut codes = Vec::new();
    let (mut largest_code, mut has_empty) = (EMPTY, false);
    // The ID only appears in the error, which is replaced here.
    let id = "";
    for example in rows.examples() {
        let code = match rows.example_value(&mut reader, example, id) {
            Err(_) => return Err("differs between the rows of an example"),
            Ok(Some((_, true))) => return Err("long text"),
            Ok(value) => value.map_or(EMPTY, |(code, _)| code),
        };
        codes.push(code);
        largest_code = largest_code.max(code);
        has_empty |= code == EMPTY;
        if largest_code as usize + usize::from(has_empty) > values_max {
            return Err("more than 1,000 distinct values");
        }
    }

    drop(reader);
    numbers.extend(has_empty.then_some((Cow::Borrowed(""), EMPTY)));
    Ok(Categories::from_numbered(numbers, codes))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::results::raw::RawColumn;

    proptest! {
        #[test]
        fn doubles_are_formatted_as_their_labels(
            value in prop_oneof![prop::num::f64::ANY, -2.0..2.0, (0..99_999).prop_map(f64::from)],
            kind in prop::sample::select(vec![CellKind::Number, CellKind::Untyped]),
        ) {
            let mut text = String::new();
            runyard_tables::write_float64(&mut text, value);
            let cell = Cell::new(kind, &text);
            let mut cells = RawColumn::from_iter([cell]);
            cells.has_doubles = true;
            let column = Column {
                name: String::new(),
                role: None,
                is_metadata: false,
                sparse_files: [].into(),
                by_file: [(0, (String::new(), cells))].into(),
            };

            prop_assert_eq!(cell_formatter(&column)(cell), text_label(cell).unwrap_or_default());
        }
    }
}
