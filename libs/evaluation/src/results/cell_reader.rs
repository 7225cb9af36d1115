//! Interprets a column's cells once per entry instead of once per row.
//!
//! An *entry* is a stored cell, which the rows with equal cells may share.

use super::cell::Cell;
use super::raw::RawColumn;
use super::rows::{Column, RowRef};

/// Applies a function to cells of a column, and remembers its results for the shared entries.
pub(super) struct CellReader<'a, T, F> {
    pub(super) column: &'a Column,
    interpret: F,
    /// Each file's cells, and the results so far by entry.
    by_file: Vec<(Option<&'a RawColumn>, Vec<Option<T>>)>,
}

impl<'a, T: Clone, F: FnMut(Cell<'a>) -> T> CellReader<'a, T, F> {
    pub(super) fn new(column: &'a Column, interpret: F) -> Self {
        let mut by_file = Vec::new();
        for (file, (_, cells)) in &column.by_file {
            by_file.resize(*file as usize, (None, Vec::new()));
            by_file.push((Some(cells), Vec::new()));
        }
        Self { column, interpret, by_file }
    }

    /// Returns `None` if the row's file does not have the column.
    #[inline(always)]
    pub(super) fn read(&mut self, row_ref: RowRef) -> Option<T> {
        let (cells, results) = self.by_file.get_mut(row_ref.file as usize)?;
        let (cells, row) = ((*cells)?, row_ref.row as usize);
        let Some(entry) = cells.shared_entry(row) else {
            return Some((self.interpret)(cells.get(row)));
        };

        if entry >= results.len() {
            results.resize(entry + 1, None);
        }
        Some(results[entry].get_or_insert_with(|| (self.interpret)(cells.get(row))).clone())
    }
}

/// A sequence of cells, in which repeats mostly share an entry.
#[derive(Debug, Default)]
pub(super) struct CellList<'a> {
    /// Every cell of the sequence at least once, in the order of first appearance.
    pub(super) entries: Vec<Cell<'a>>,
    /// Each position's index in `entries`.
    codes: Vec<u32>,
}

impl<'a> CellList<'a> {
    /// Collects a column's cells in these rows. `None` stands for a null.
    pub(super) fn of(column: &'a Column, rows: impl Iterator<Item = Option<RowRef>>) -> Self {
        let entries = std::cell::RefCell::new(Vec::new());
        let add_entry = |cell| {
            let mut entries = entries.borrow_mut();
            entries.push(cell);
            entries.len() as u32 - 1
        };

        let mut reader = CellReader::new(column, add_entry);
        let mut null_code = None;
        let code_of = |row_ref: Option<RowRef>| {
            let code = row_ref.and_then(|row_ref| reader.read(row_ref));
            code.unwrap_or_else(|| *null_code.get_or_insert_with(|| add_entry(Cell::null())))
        };
        let codes = rows.map(code_of).collect();
        Self { entries: entries.take(), codes }
    }

    pub(super) fn len(&self) -> usize {
        self.codes.len()
    }

    pub(super) fn get(&self, position: usize) -> Cell<'a> {
        self.entries[self.codes[position] as usize]
    }

    /// Returns each position's index in `entries`.
    pub(super) fn codes(&self) -> impl ExactSizeIterator<Item = usize> {
        self.codes.iter().map(|code| *code as usize)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Cell<'a>> {
        self.codes().map(|code| self.entries[code])
    }

    /// Reads the cells as numbers, with NaN for anything else.
    pub(super) fn numbers(&self) -> Vec<f64> {
        let numbers: Vec<f64> = self.entries.iter().copied().map(number_or_nan).collect();
        self.codes().map(|code| numbers[code]).collect()
    }
}

pub(super) fn number_or_nan(cell: Cell<'_>) -> f64 {
    cell.lenient_number().unwrap_or(f64::NAN)
}
