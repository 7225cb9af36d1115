//! Notices the row of sums with which a spreadsheet ends.

use runyard_tables::{Cell, Position, is_total_label, quote_cell};

use super::rows::RawCell;
use crate::error::ExamplesError;

/// How far a total may be from the sum, as a share of it. A spreadsheet exports rounded numbers.
const SUM_TOLERANCE: f64 = 1e-3;

/// Follows the rows of one CSV file. Its last row is suspect if it alone says `Total`, and has the
/// sum of several numbers above it.
#[derive(Default)]
pub(super) struct TotalRow {
    /// The sum of each column so far, and how many of its numbers were not 0.
    sums: Vec<(f64, u64)>,
    has_seen_label: bool,
    /// The latest row's position and label, if it is suspect.
    suspect: Option<(Position, String)>,
}

impl TotalRow {
    pub(super) fn observe(&mut self, position: Position, cells: &[RawCell], is_selected: bool) {
        self.sums.resize(cells.len(), (0.0, 0));
        let mut has_sum = false;
        for (cell, (sum, count)) in cells.iter().zip(&mut self.sums) {
            if let Some(number) = cell.text.trim().parse().ok().filter(|it: &f64| it.is_normal()) {
                has_sum |= *count > 1 && (number - *sum).abs() <= SUM_TOLERANCE * sum.abs();
                (*sum, *count) = (*sum + number, *count + 1);
            }
        }

        let label = cells.iter().find(|cell| is_total_label(Cell::new(cell.kind, &cell.text)));
        let is_suspect = has_sum && is_selected && !self.has_seen_label;
        self.suspect = label.filter(|_| is_suspect).map(|cell| (position, cell.text.clone()));
        self.has_seen_label |= label.is_some();
    }

    /// Fails if the last row is suspect. It is not left out, because it can be an example too.
    pub(super) fn finish(self, shown: &str) -> Result<(), ExamplesError> {
        let Some((position, label)) = self.suspect else { return Ok(()) };
        let label = quote_cell(&label);
        Err(ExamplesError::new(
            format!("`{shown}`, {position}: the row {label} has the sum of the rows above it"),
            "remove it; if it is an example, move it above another row",
        ))
    }
}
