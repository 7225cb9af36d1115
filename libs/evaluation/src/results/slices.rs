//! Reads a column as one text value per example, by which examples are sliced.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::categories::Categories;
use super::cell::{Cell, CellKind};
use super::labels::text_label;
use super::rows::{Column, Rows};

/// A text column with more distinct values than this, or with values longer than `BYTES_MAX`, is
/// treated as free text rather than a slice.
const VALUES_MAX: usize = 1000;
const BYTES_MAX: usize = 256;

/// Returns a function that formats the column's cells. Text is kept as written; numbers and
/// booleans are normalized, so that they read the same whichever library wrote them.
pub(super) fn cell_formatter(column: &Column) -> for<'a> fn(Cell<'a>) -> Cow<'a, str> {
    if column.cells().all(|(_, cell)| cell.number().is_some()) {
        |cell| text_label(cell).unwrap_or_default()
    } else {
        |cell| match cell.kind {
            CellKind::Number => text_label(cell).unwrap_or_default(),
            _ => cell.trimmed().into(),
        }
    }
}

/// Returns each example's value, which is empty if none of its rows has one.
fn values<'a>(
    rows: &'a Rows,
    column: &'a Column,
) -> impl Iterator<Item = Result<Cow<'a, str>, &'static str>> {
    let format_cell = cell_formatter(column);
    let read = move |cell| Some(format_cell(cell)).filter(|text| !text.is_empty());
    // The ID only appears in the error, which is replaced here.
    let id = "";
    rows.examples().map(move |example| match rows.example_value(column, example, id, read) {
        Err(_) => Err("differs between the rows of an example"),
        Ok(Some(value)) if value.len() > BYTES_MAX => Err("long text"),
        Ok(value) => Ok(value.unwrap_or_default()),
    })
}

/// Returns the number of distinct values, or the reason the column is not listed as a slice.
pub(super) fn count_values(rows: &Rows, column: &Column) -> Result<usize, &'static str> {
    let mut distinct = BTreeSet::new();
    for value in values(rows, column) {
        distinct.insert(value?);
        if distinct.len() > VALUES_MAX {
            return Err("more than 1,000 distinct values");
        }
    }
    Ok(distinct.len())
}

pub(super) fn categories(rows: &Rows, column: &Column) -> Result<Categories, &'static str> {
    values(rows, column).collect()
}
