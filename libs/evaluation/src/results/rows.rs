//! The cells of all files, indexed by example.
//!
//! An example has one *answer* for each sample and seed. An answer has one row, or one in each of
//! several files that are joined. Cells stay in their file's columns and are never copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::cell::Cell;
use super::error::{ResultsError, quote_cell, shorten};
use super::raw::RawColumn;
use super::roles::Role;

/// A row of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowRef {
    pub(super) file: u32,
    pub(super) row: u32,
}

#[derive(Debug, Clone)]
pub(super) struct SourceFile {
    pub(super) name: String,
    /// Flags the rows in which the evaluation reported an error.
    pub(super) is_error_row: Vec<bool>,
    /// Whether the file has no metric of its own. The other files' metrics then count as missing
    /// for its rows, rather than as not applicable.
    pub(super) has_no_metrics: bool,
    pub(super) uses_index_as_id: bool,
}

/// The columns of several files that have the same role or name.
#[derive(Debug, Clone)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) role: Option<Role>,
    /// Whether the column describes the examples, so that it is not a metric even if it is numeric.
    pub(super) is_metadata: bool,
    /// The name and the cells in each file that has the column.
    pub(super) by_file: BTreeMap<u32, (String, RawColumn)>,
}

impl Column {
    /// Returns `None` if the row's file does not have the column.
    pub(super) fn get(&self, row_ref: RowRef) -> Option<Cell<'_>> {
        self.by_file.get(&row_ref.file).map(|(_, cells)| cells.get(row_ref.row as usize))
    }

    /// Returns all cells, file by file.
    pub(super) fn cells(&self) -> impl Iterator<Item = (RowRef, Cell<'_>)> + Clone {
        self.by_file.iter().flat_map(|(file, (_, cells))| {
            (0..).zip(cells.iter()).map(|(row, cell)| (RowRef { file: *file, row }, cell))
        })
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Rows {
    pub(super) files: Vec<SourceFile>,
    pub(super) columns: Vec<Column>,
    /// All rows, sorted by ID, sample and seed.
    pub(super) sorted: Vec<RowRef>,
    /// Each answer's start in `sorted`, followed by the number of rows.
    pub(super) answer_starts: Vec<u32>,
    /// Each example's first answer, followed by the number of answers.
    pub(super) example_starts: Vec<u32>,
}

impl Rows {
    pub(super) fn column_with_role(&self, role: Role) -> Option<&Column> {
        self.columns.iter().find(|column| column.role == Some(role))
    }

    pub(super) fn examples(&self) -> Range<usize> {
        0..self.example_starts.len() - 1
    }

    pub(super) fn answers(&self, example: usize) -> Range<usize> {
        self.example_starts[example] as usize..self.example_starts[example + 1] as usize
    }

    pub(super) fn answer_rows(&self, answer: usize) -> &[RowRef] {
        self.rows_of_answers(answer..answer + 1)
    }

    pub(super) fn example_rows(&self, example: usize) -> &[RowRef] {
        self.rows_of_answers(self.answers(example))
    }

    fn rows_of_answers(&self, answers: Range<usize>) -> &[RowRef] {
        let start = |answer: usize| self.answer_starts[answer] as usize;
        &self.sorted[start(answers.start)..start(answers.end)]
    }

    pub(super) fn file(&self, row_ref: RowRef) -> &SourceFile {
        &self.files[row_ref.file as usize]
    }

    pub(super) fn is_error(&self, row_ref: RowRef) -> bool {
        self.file(row_ref).is_error_row[row_ref.row as usize]
    }

    /// Returns an answer's cell and whether it is in an error row, or `None` if the answer is not
    /// expected to have the column.
    pub(super) fn answer_cell<'a>(
        &self,
        column: &'a Column,
        answer: usize,
    ) -> Option<(Cell<'a>, bool)> {
        let rows = self.answer_rows(answer);
        let cells = rows
            .iter()
            .filter_map(|row_ref| Some((column.get(*row_ref)?, self.is_error(*row_ref))));
        // Prefer a cell with a value, then one in an error row, then a blank one.
        cells.min_by_key(|(cell, is_error)| (*is_error || cell.is_blank(), !is_error)).or_else(
            || {
                let has_no_metrics = |row_ref: &RowRef| self.file(*row_ref).has_no_metrics;
                let has_crashed =
                    rows.iter().any(|row_ref| has_no_metrics(row_ref) && self.is_error(*row_ref));
                (has_crashed || rows.iter().all(has_no_metrics))
                    .then_some((Cell::null(), has_crashed))
            },
        )
    }

    /// Returns the one value that `read` finds in an example's rows, or fails if they disagree.
    pub(super) fn example_value<'a, T: PartialEq>(
        &self,
        column: &'a Column,
        example: usize,
        id: &str,
        read: impl Fn(Cell<'a>) -> Option<T>,
    ) -> Result<Option<T>, ResultsError> {
        let cells = self.example_rows(example).iter().filter_map(|row_ref| column.get(*row_ref));
        let mut values = cells.filter_map(|cell| Some((cell, read(cell)?)));
        let Some((first, value)) = values.next() else { return Ok(None) };

        match values.find(|(_, other)| *other != value) {
            None => Ok(Some(value)),
            Some((second, _)) => Err(ResultsError::Disagreement {
                id: shorten(id),
                column: column.name.clone(),
                first: shorten(first.text.trim()),
                second: shorten(second.text.trim()),
            }),
        }
    }

    /// Removes the examples that `keep` does not flag.
    pub(super) fn retain(&mut self, keep: &[bool]) {
        let mut order = Vec::new();
        let mut answer_starts = vec![0];
        let mut example_starts = vec![0];
        for example in self.examples().filter(|example| keep[*example]) {
            for answer in self.answers(example) {
                order.extend(self.answer_rows(answer));
                answer_starts.push(order.len() as u32);
            }
            example_starts.push(answer_starts.len() as u32 - 1);
        }

        self.sorted = order;
        self.answer_starts = answer_starts;
        self.example_starts = example_starts;
    }

    /// Names the files of these rows, for a message.
    pub(super) fn file_names<'a>(&self, rows: impl IntoIterator<Item = &'a RowRef>) -> String {
        const SHOWN_MAX: usize = 5;
        let files: BTreeSet<u32> = rows.into_iter().map(|row_ref| row_ref.file).collect();
        let name = |file: &u32| self.files[*file as usize].name.as_str();
        let shown: Vec<&str> = files.iter().take(SHOWN_MAX).map(name).collect();
        format!("{}{}", shown.join(", "), if files.len() > SHOWN_MAX { ", …" } else { "" })
    }

    /// Quotes a cell and says where it is, for a message.
    pub(super) fn quote_with_location(&self, column: &Column, row_ref: RowRef) -> String {
        let text = column.get(row_ref).map_or("", |cell| cell.text.trim());
        format!("{} in {}, row {}", quote_cell(text), self.file(row_ref).name, row_ref.row + 1)
    }
}
