//! Reads the ID `1.0` as `1`. pandas turns a column of integers into floats if it ever had a gap.

use std::collections::BTreeSet;

use super::cell::Cell;
use super::labels::integer_digits;
use super::raw::RawColumn;
use super::rows::SourceFile;

/// How the cells of the ID column are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdRules {
    /// Summary rows such as `Total` are left out, and `1.0` is `1`.
    Current,
    /// Every row is an example with the ID as written, and a path adds no columns, as in 0.2.0.
    AsWritten,
}

/// Removes `.0` from the integer IDs of all files. The IDs stay as written if they are codes such as
/// `1.0` and `1.1`, or if one file has both spellings of an integer.
pub(super) fn normalize_integer_ids(
    id_columns: &mut [RawColumn],
    files: &[SourceFile],
    warnings: &mut Vec<String>,
) {
    let all_ids = || id_columns.iter().flat_map(RawColumn::entries).map(Cell::trimmed);
    if !all_ids().any(|id| without_zero_fraction(id).is_some()) || all_ids().any(is_dotted_code) {
        return;
    }

    for (cells, file) in id_columns.iter().zip(files) {
        if let Some(id) = integer_with_both_spellings(cells) {
            return warnings.push(format!(
                "{} has both the ids {id} and {id}.0, so all ids are compared as written; if these \
                 are one example, write the ids as integers",
                file.name
            ));
        }
    }

    for cells in id_columns {
        let normalized = cells.iter().map(|cell| {
            Cell::new(cell.kind, without_zero_fraction(cell.trimmed()).unwrap_or(cell.text))
        });
        *cells = normalized.collect();
    }
}

/// Returns `12` for `12.0`.
fn without_zero_fraction(id: &str) -> Option<&str> {
    id.strip_suffix(".0").filter(|integer| integer_digits(id) == Some(integer))
}

/// Returns whether an ID is a number such as `1.1` or `1.0.2`, as sections and versions have.
fn is_dotted_code(id: &str) -> bool {
    without_zero_fraction(id).is_none()
        && id.contains('.')
        && id.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'.' | b'-'))
}

fn integer_with_both_spellings(cells: &RawColumn) -> Option<&str> {
    let ids = || cells.entries().map(Cell::trimmed);
    let integers: BTreeSet<&str> = ids().filter(|id| integer_digits(id) == Some(id)).collect();
    ids().filter_map(without_zero_fraction).find(|integer| integers.contains(integer))
}
