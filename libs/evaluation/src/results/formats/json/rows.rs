//! Collects rows of named JSON values into columns.

use std::collections::BTreeMap;

use super::value::Json;
use crate::results::cell::CellKind;
use crate::results::error::{ResultsError, shorten};
use crate::results::formats::source::Source;
use crate::results::raw::{RawColumn, RawTable, check_column_name};

/// A table whose rows may have different keys.
#[derive(Debug, Default)]
pub(super) struct Rows {
    row_count: usize,
    columns: Vec<(String, RawColumn)>,
    by_name: BTreeMap<String, usize>,
    /// The column after the last one set. Most rows have their keys in the same order.
    next_column: usize,
    buffer: String,
}

impl Rows {
    pub(super) fn width(&self) -> usize {
        self.columns.len()
    }

    /// Sets a cell of the current row. Fails if it already has a different value.
    pub(super) fn set_cell(
        &mut self,
        source: &mut Source<'_>,
        name: &str,
        value: Json<'_>,
    ) -> Result<(), ResultsError> {
        let index = match self.columns.get(self.next_column) {
            Some((expected, _)) if expected == name => self.next_column,
            _ => self.find_or_add(source, name)?,
        };
        self.next_column = index + 1;

        let (_, column) = &mut self.columns[index];
        let cell = value.cell(&mut self.buffer);
        if column.len() <= self.row_count {
            column.pad_to(self.row_count, CellKind::Null);
            return source.push_cell(column, cell);
        }

        if column.get(self.row_count) == cell {
            return Ok(());
        }
        Err(source.error(format!(
            "row {} has the key `{}` twice, with different values; write each key once",
            self.row_count + 1,
            shorten(name)
        )))
    }

    fn find_or_add(&mut self, source: &Source<'_>, name: &str) -> Result<usize, ResultsError> {
        if let Some(index) = self.by_name.get(name) {
            return Ok(*index);
        }

        check_column_name(source.file, name)?;
        source.check_table_size(self.row_count, self.columns.len() + 1)?;
        self.by_name.insert(name.to_owned(), self.columns.len());
        self.columns.push((name.to_owned(), RawColumn::default()));
        Ok(self.columns.len() - 1)
    }

    pub(super) fn end_row(&mut self, source: &Source<'_>) -> Result<(), ResultsError> {
        self.row_count += 1;
        self.next_column = 0;
        source.check_table_size(self.row_count, self.columns.len())
    }

    /// Adds an object's entries to the current row, and ends it. `text` is the whole file.
    pub(super) fn push_object(
        &mut self,
        source: &mut Source<'_>,
        text: &str,
        row: Json<'_>,
    ) -> Result<(), ResultsError> {
        if !row.is_object() {
            let problem = "expected a JSON object; write one {\"id\": …} for each row";
            return Err(source.error_at(text.as_bytes(), row.offset_in(text), problem));
        }
        row.entries().try_for_each(|(name, value)| self.set_cell(source, &name, value))?;
        self.end_row(source)
    }

    pub(super) fn into_table(self, source: &Source<'_>) -> Result<RawTable, ResultsError> {
        source.build_table(self.row_count, self.columns)
    }
}
