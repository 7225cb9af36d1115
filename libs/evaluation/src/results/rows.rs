//! The cells of all files, indexed by example.
//!
//! An example has one *answer* for each sample and seed. An answer has one row, or one in each of
//! several files that are joined. Cells stay in their file's columns and are never copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::cell::Cell;
use super::cell_reader::CellReader;
use super::error::{ResultsError, quote_cell, shorten};
use super::groups::Groups;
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
    /// The positions of the summary rows, such as `Total`, that were removed from the file.
    pub(super) summary_rows: Vec<usize>,
}

/// Returns the 1-based number that a row had in its file before `removed_rows` were removed.
pub(super) fn row_number(row: usize, removed_rows: &[usize]) -> usize {
    1 + removed_rows.iter().fold(row, |row, removed| row + usize::from(*removed <= row))
}

/// The columns of several files that have the same role or name.
#[derive(Debug, Clone)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) role: Option<Role>,
    /// Whether the column describes the examples, so that it is not a metric even if it is numeric.
    pub(super) is_metadata: bool,
    /// The files in which a null means that the metric does not apply to the row.
    pub(super) sparse_files: BTreeSet<u32>,
    /// The name and the cells in each file that has the column.
    pub(super) by_file: BTreeMap<u32, (String, RawColumn)>,
}

impl Column {
    /// Returns whether the tool that wrote the row leaves it out of this metric.
    #[inline]
    pub(super) fn leaves_out(&self, row_ref: RowRef) -> bool {
        self.sparse_files.contains(&row_ref.file) && self.get(row_ref) == Some(Cell::null())
    }

    /// Returns `None` if the row's file does not have the column.
    pub(super) fn get(&self, row_ref: RowRef) -> Option<Cell<'_>> {
        self.by_file.get(&row_ref.file).map(|(_, cells)| cells.get(row_ref.row as usize))
    }

    /// Returns every different cell at least once.
    pub(super) fn entries(&self) -> impl Iterator<Item = Cell<'_>> + Clone {
        self.by_file.values().flat_map(|(_, cells)| cells.entries())
    }

    /// Returns the first row, file by file, whose cell satisfies `predicate`.
    pub(super) fn find(&self, predicate: impl Fn(Cell<'_>) -> bool) -> Option<RowRef> {
        self.by_file.iter().find_map(|(file, (_, cells))| {
            Some(RowRef { file: *file, row: cells.position(&predicate)? as u32 })
        })
    }

    /// Returns the rows of the files that have the column.
    pub(super) fn rows(&self) -> impl Iterator<Item = RowRef> {
        self.by_file.iter().flat_map(|(file, (_, cells))| {
            (0..cells.len() as u32).map(|row| RowRef { file: *file, row })
        })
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
    /// Divides `sorted` into answers.
    pub(super) rows_by_answer: Groups,
    /// Divides the answers into examples.
    pub(super) answers_by_example: Groups,
}

impl Rows {
    pub(super) fn column_with_role(&self, role: Role) -> Option<&Column> {
        self.columns.iter().find(|column| column.role == Some(role))
    }

    pub(super) fn examples(&self) -> Range<usize> {
        0..self.answers_by_example.len()
    }

    pub(super) fn answers(&self, example: usize) -> Range<usize> {
        self.answers_by_example.items(example..example + 1)
    }

    pub(super) fn answer_rows(&self, answer: usize) -> &[RowRef] {
        self.rows_of_answers(answer..answer + 1)
    }

    #[inline]
    pub(super) fn example_rows(&self, example: usize) -> &[RowRef] {
        self.rows_of_answers(self.answers(example))
    }

    fn rows_of_answers(&self, answers: Range<usize>) -> &[RowRef] {
        &self.sorted[self.rows_by_answer.items(answers)]
    }

    pub(super) fn file(&self, row_ref: RowRef) -> &SourceFile {
        &self.files[row_ref.file as usize]
    }

    pub(super) fn is_error(&self, row_ref: RowRef) -> bool {
        self.file(row_ref).is_error_row[row_ref.row as usize]
    }

    /// Returns the row with an answer's cell and whether it is an error row, or `None` if the answer
    /// is not expected to have the column. An expected cell that no file has is without a row.
    #[inline(always)]
    pub(super) fn answer_source(
        &self,
        column: &Column,
        answer: usize,
    ) -> Option<(Option<RowRef>, bool)> {
        let is_in_all_files = column.by_file.len() == self.files.len();
        match self.answer_rows(answer) {
            [row_ref] if is_in_all_files || column.by_file.contains_key(&row_ref.file) => {
                Some((Some(*row_ref), self.is_error(*row_ref)))
            }
            rows => self.source_among(column, rows),
        }
    }

    fn source_among(&self, column: &Column, rows: &[RowRef]) -> Option<(Option<RowRef>, bool)> {
        let cells = rows
            .iter()
            .filter_map(|row_ref| Some((*row_ref, column.get(*row_ref)?, self.is_error(*row_ref))));
        // Prefer a cell with a value, then one in an error row, then a blank one.
        let best =
            cells.min_by_key(|(_, cell, is_error)| (*is_error || cell.is_blank(), !is_error));
        if let Some((row_ref, _, is_error)) = best {
            return Some((Some(row_ref), is_error));
        }

        let has_no_metrics = |row_ref: &RowRef| self.file(*row_ref).has_no_metrics;
        let has_crashed =
            rows.iter().any(|row_ref| has_no_metrics(row_ref) && self.is_error(*row_ref));
        (has_crashed || rows.iter().all(has_no_metrics)).then_some((None, has_crashed))
    }

    /// Returns the one value that `reader` finds in an example's rows, or fails if they disagree.
    #[inline]
    pub(super) fn example_value<'a, T: Clone + PartialEq>(
        &self,
        reader: &mut CellReader<'a, Option<T>, impl FnMut(Cell<'a>) -> Option<T>>,
        example: usize,
        id: &str,
    ) -> Result<Option<T>, ResultsError> {
        if let [row_ref] = self.example_rows(example) {
            return Ok(reader.read(*row_ref).flatten());
        }

        let column = reader.column;
        let rows = self.example_rows(example).iter();
        let mut values = rows.filter_map(|row_ref| Some((*row_ref, reader.read(*row_ref)??)));
        let Some((first, value)) = values.next() else { return Ok(None) };

        let text = |row_ref| shorten(column.get(row_ref).map_or("", Cell::trimmed));
        match values.find(|(_, other)| *other != value) {
            None => Ok(Some(value)),
            Some((second, _)) => Err(ResultsError::Disagreement {
                id: shorten(id),
                column: column.name.clone(),
                first: text(first),
                second: text(second),
            }),
        }
    }

    /// Removes the examples that `keep` does not flag.
    pub(super) fn retain(&mut self, keep: &[bool]) {
        let mut sorted = Vec::new();
        let (mut rows_by_answer, mut answers_by_example) = (Groups::default(), Groups::default());
        for example in self.examples().filter(|example| keep[*example]) {
            for answer in self.answers(example) {
                sorted.extend(self.answer_rows(answer));
                rows_by_answer.push(self.answer_rows(answer).len());
            }
            answers_by_example.push(self.answers(example).len());
        }

        self.sorted = sorted;
        self.rows_by_answer = rows_by_answer;
        self.answers_by_example = answers_by_example;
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
        let file = self.file(row_ref);
        let row = row_number(row_ref.row as usize, &file.summary_rows);
        format!("{} in {}, row {row}", quote_cell(text), file.name)
    }
}
